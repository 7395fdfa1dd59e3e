//! The example of `docs/reference/sdk-examples.md` for the official Rust SDK. It needs `ledgermq dev` and the topic `orders`.

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::MessageBuilder;
use rocketmq::{Producer, SimpleConsumer};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut client = ClientOption::default();
    client.set_access_url("127.0.0.1:8081");
    client.set_enable_tls(false);

    let mut options = ProducerOption::default();
    options.set_topics(vec!["orders"]);
    let mut producer = Producer::new(options, client.clone())?;
    producer.start().await?;
    let message = MessageBuilder::builder().set_topic("orders").set_body(b"hello".to_vec()).build()?;
    println!("sent {}", producer.send(message).await?.message_id());

    let mut options = SimpleConsumerOption::default();
    options.set_topics(vec!["orders"]);
    options.set_consumer_group("billing");
    let mut consumer = SimpleConsumer::new(options, client)?;
    consumer.start().await?;
    for message in consumer.receive("orders", &FilterExpression::new(FilterType::Tag, "*")).await? {
        println!("received {}", String::from_utf8_lossy(message.body()));
        consumer.ack(&message).await?;
    }
    Ok(())
}
