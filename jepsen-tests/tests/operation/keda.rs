//! The external scaler, called through KEDA's own Go client package (`jepsen-tests/operations/keda`).

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Client, ClientOptions, ConsumerOptions, Message};
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::installation;
use ledgermq_jepsen_tests::kill::kill_leader;
use ledgermq_jepsen_tests::users::{administrator, application, make_application};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::{WITHIN, eventually};

const MESSAGES: usize = 25;

struct Keda {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Keda {
    /// `changes` replace entries of a valid trigger.
    async fn call(&mut self, call: &str, changes: &[(&str, &str)]) -> Result<Value> {
        let user = application();
        let mut metadata = json!({
            "scalerAddress": self.address, "topic": "orders", "consumerGroup": "billing", "lagThreshold": "5",
            "accessKey": user.access_key, "secretKeyFromEnv": user.secret_key,
        });
        for (key, value) in changes {
            metadata[key] = json!(value);
        }
        let request = json!({ "call": call, "address": self.address, "metadata": metadata });
        let input = self.process.stdin.as_mut().context("piped")?;
        input.write_all(format!("{request}\n").as_bytes()).await?;
        Ok(serde_json::from_str(&self.output.next_line().await?.context("the client exited")?)?)
    }

    /// Retries errors, as KEDA does. A wrong value fails at once.
    async fn expect_lag(&mut self, lag: usize) -> Result<()> {
        let result = eventually(async || {
            let result = self.call("poll", &[]).await?;
            ensure!(result.get("code").is_none(), "{result}");
            Ok(result)
        });
        assert_eq!(result.await?, json!({ "target": 5, "lag": lag, "active": lag > 0 }));
        Ok(())
    }

    async fn expect_error(&mut self, changes: &[(&str, &str)], code: &str) -> Result<()> {
        eventually(async || {
            let result = self.call("poll", changes).await?;
            ensure!(result["code"] == code, "{changes:?}: {result}");
            Ok(())
        })
        .await
    }
}

#[tokio::test]
async fn keda_sees_the_lag_rise_and_fall_across_a_leader_kill() -> Result<()> {
    let Some(program) = installation::go("operations/keda", &["main.go"])? else { return Ok(()) };
    let mut process =
        Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = BufReader::new(process.stdout.take().context("piped")?).lines();
    let mut bed = Bed::make(|plan| {
        (plan.groups, plan.nameservers, plan.auto_create_topics) = (2, 1, false);
        plan.administrator = Some(administrator());
    })
    .await?;
    eventually(async || bed.admin(&["topic", "create", "orders"])).await?;
    make_application(&bed, &[("Topic:orders,Topic:missing,Group:billing", "Sub")])?;
    let options = ClientOptions { total_deadline: WITHIN, ..bed.cluster.options() };
    let client = Client::connect(&bed.cluster.broker_access_points(), options).await?;
    let mut keda = Keda { process, output, address: bed.cluster.nameserver_access_points() };

    keda.expect_lag(0).await?;
    assert_eq!(keda.call("stream", &[]).await?, false);
    keda.expect_error(&[("topic", "missing")], "NOT_FOUND").await?;
    keda.expect_error(&[("consumerGroup", "others")], "PERMISSION_DENIED").await?;
    keda.expect_error(&[("secretKeyFromEnv", "wrong")], "PERMISSION_DENIED").await?;
    keda.expect_error(&[("lagThreshold", "many")], "INVALID_ARGUMENT").await?;

    for _ in 0..MESSAGES {
        client.producer().send(Message::new("orders", "order")).await?;
    }
    assert_eq!(keda.call("stream", &[]).await?, true, "a group that never consumed starts from zero");
    keda.expect_lag(MESSAGES).await?;

    let options = ConsumerOptions::new("billing").subscribe("orders", "*").invisible_duration(10 * WITHIN);
    let consumer = client.simple_consumer(options);
    let mut received = Vec::new();
    while received.len() < MESSAGES {
        received.extend(consumer.receive(32).await?);
    }
    keda.expect_lag(MESSAGES).await?;
    for message in received.split_off(10) {
        consumer.ack(&message).await?;
    }

    let killed = kill_leader(&mut bed).await?;
    keda.address = bed.cluster.access_point(killed.next)?;
    keda.expect_lag(10).await?;
    for message in &received {
        consumer.ack(message).await?;
    }
    keda.expect_lag(0).await?;
    assert_eq!(keda.call("stream", &[]).await?, false, "the stream survives the failover");

    // Without a majority the lag is unknown, and 0 would scale the workload down.
    let third = bed.cluster.brokers().find(|broker| ![killed.leader, killed.next].contains(broker));
    bed.cluster.kill(third.context("three brokers")?)?;
    keda.expect_error(&[], "UNAVAILABLE").await?;
    bed.passed().await
}
