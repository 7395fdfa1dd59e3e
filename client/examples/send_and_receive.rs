//! The first example of the manual. It needs `ledgermq dev`, and runs until it is interrupted.

use ledgermq_client::{Client, Message, Result};
#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder("127.0.0.1:8081").connect().await?;
    client.producer().send(Message::new("orders", "hello")).await?;
    let mut messages = client.consumer("billing").subscribe("orders").stream().await?;
    while let Some(message) = messages.try_next().await? {
        println!("received {:?}", message.body);
        message.ack().await?;
    }
    Ok(())
}
