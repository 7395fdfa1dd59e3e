//! OIDC, client certificates and the PROXY protocol, with real servers and clients. The scenarios for other languages'
//! clients are programs in `jepsen-tests/operations/identity`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Client, ConnectionEvent, Message};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::installation::{self, folder};
use ledgermq_jepsen_tests::users::administrator;
use tokio::time::timeout;

use crate::{WITHIN, eventually};

const REVOKED_WITHIN: Duration = Duration::from_secs(5);

fn has(tools: &[&str]) -> Result<bool> {
    let lacks = installation::lacks("operations/identity", &["python3", "openssl"])
        || installation::lacks("operations/identity", tools);
    ensure!(!lacks || std::env::var_os("CI").is_none(), "CI needs python3, openssl and {tools:?}");
    Ok(!lacks)
}

fn program(python: impl AsRef<Path>, name: &str) -> Command {
    let mut command = Command::new(python.as_ref());
    command.arg("-Bu").arg(folder("operations/identity").join(name));
    command
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status()?;
    ensure!(status.success(), "{command:?} ended with {status}; its error is printed above");
    Ok(())
}

#[test]
fn keycloak_serves_kafka_paho_curl_and_the_console_through_a_key_rotation() -> Result<()> {
    if !has(&["javac", "mvn", "curl", "mosquitto_pub", "chromium", "node", "npm"])? {
        return Ok(());
    }
    let python = installation::python("clients/mqtt")?.context("python3 is installed")?;
    let sign_on = installation::node("operations/console", "sign_on.js")?.context("node is installed")?;
    run(program(python, "with_keycloak.py").arg(binary()?).arg(sign_on))
}

#[test]
fn every_port_sees_the_clients_address_behind_haproxy() -> Result<()> {
    // Debian installs it outside the `PATH` of ordinary users.
    const HAPROXY: &str = "/usr/sbin/haproxy";
    if !has(&[HAPROXY, "curl", "kcat", "mosquitto_pub"])? {
        return Ok(());
    }
    let rocketmq_4 = installation::python("clients/remoting/python")?.context("python3 is installed")?;
    run(program("python3", "with_haproxy.py").arg(binary()?).arg(HAPROXY).arg(rocketmq_4))
}

#[test]
fn certificates_identify_librdkafka_mosquitto_curl_and_the_cli_until_revoked() -> Result<()> {
    if !has(&["curl", "mosquitto_pub", "mosquitto_sub"])? {
        return Ok(());
    }
    let python = installation::python("clients/kafka/python")?.context("python3 is installed")?;
    run(program(python, "with_certificates.py").arg(binary()?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_disconnects_the_rust_sdk_and_loses_no_message() -> Result<()> {
    if !has(&[])? {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let file = |name: &str| directory.path().join(name);
    let authority =
        |line: &str| run(program("python3", "authority.py").arg(directory.path()).args(line.split(' ')));
    ["create", "issue stolen shop-1", "issue renewed shop-1"].into_iter().try_for_each(authority)?;
    let bed = Bed::stable(|plan| {
        (plan.nameservers, plan.administrator) = (0, Some(administrator()));
        let files = [
            ("tls.cert", "server.pem"),
            ("tls.key", "server.key"),
            ("client_certificates.ca", "ca.pem"),
            ("client_certificates.crl", "crl.pem"),
        ];
        plan.broker_settings.extend(files.map(|(key, name)| format!("{key}={}", file(name).display())));
    })
    .await?;
    for line in [
        "topic create orders",
        "role create shop",
        "acl create Role:shop --resources Topic:orders,Group:billing --actions Pub,Sub",
        "role grant shop cert:shop-*",
    ] {
        bed.admin(&line.split(' ').collect::<Vec<_>>())?;
    }
    let connect = async |name: &str| {
        let read = |name: &str| std::fs::read(file(name));
        let builder = Client::builder(bed.cluster.broker_access_points()).tls_ca(read("ca.pem")?);
        let (chain, key) = (read(&format!("{name}.pem"))?, read(&format!("{name}.key"))?);
        anyhow::Ok(builder.client_certificate(chain, key).connect().await?)
    };
    let (stolen, renewed) = (connect("stolen").await?, connect("renewed").await?);
    let send = async |client: &Client, body: &'static str| {
        client.producer().send(Message::new("orders", body)).await
    };

    eventually(async || Ok(send(&stolen, "unacknowledged").await?)).await?;
    let mut held = stolen.consumer("billing").subscribe("orders").stream().await?;
    let _delivery = timeout(WITHIN, held.try_next()).await??.context("a message")?;
    let mut events = stolen.events();
    authority("revoke stolen")?;
    let disconnected = async {
        while !matches!(events.recv().await?, ConnectionEvent::Disconnected { .. }) {}
        Some(())
    };
    timeout(REVOKED_WITHIN, disconnected).await.context("the connection stays open")?.context("an event")?;

    send(&renewed, "after").await?;
    let mut messages = renewed.consumer("billing").subscribe("orders").stream().await?;
    let mut bodies = BTreeSet::new();
    while bodies.len() < 2 {
        let next = timeout(WITHIN, messages.try_next()).await.with_context(|| format!("only {bodies:?}"))?;
        let message = next?.context("a message")?;
        bodies.insert(String::from_utf8(message.body.to_vec())?);
        message.ack().await?;
    }
    assert_eq!(bodies, ["after", "unacknowledged"].map(str::to_owned).into());
    let late = timeout(REVOKED_WITHIN, send(&stolen, "revoked")).await;
    ensure!(!matches!(late, Ok(Ok(_))), "a revoked certificate sent a message");
    bed.passed().await
}
