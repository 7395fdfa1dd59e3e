//! The tasks of `jepsen-tests/operations/console/on_call.js`, against one broker with users and a schema registry.

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Member;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::users::administrator;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},{"name":"<b>field</b>","type":"string"}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; message Order { int32 id = 1; string note = 2; }"#;

/// It closes the connection at a request for any other schema.
async fn serve_registry(listener: TcpListener) -> Result<()> {
    loop {
        let mut stream = BufReader::new(listener.accept().await?.0);
        let mut head = String::new();
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let schema = match head.split(' ').nth(1) {
            Some("/schemas/ids/1") => json!({ "schema": AVRO }),
            Some("/schemas/ids/2") => json!({ "schema": PROTOBUF, "schemaType": "PROTOBUF" }),
            Some("/schemas/ids/4") => json!({ "schema": r#""<b>type</b>""# }),
            _ => continue,
        };
        stream.write_all(format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{schema}").as_bytes()).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_on_call_works_in_both_languages() -> Result<()> {
    let Some(mut node) = super::browser("on_call.js")? else { return Ok(()) };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let registry = format!("schemas.registry=http://{}", listener.local_addr()?);
    tokio::spawn(serve_registry(listener));
    let bed = Bed::make(|plan| {
        (plan.web, plan.brokers, plan.nameservers, plan.administrator) = (true, 1, 0, Some(administrator()));
        // Messages outlast a short retention, so that the overview warns about them.
        plan.broker_settings = vec![registry, "topics.retention_check_ms=3600000".to_owned()];
    });
    let bed = bed.await?;
    let cluster = json!({
        "broker": format!("http://{}/", bed.cluster.web_address(Member::Broker(1))?),
        "administrator": { "user": administrator().access_key, "password": administrator().secret_key },
    });
    let status = node.arg(cluster.to_string()).status().await.context("node starts")?;
    ensure!(status.success(), "the browser failed; its last task and its error are printed above");
    bed.passed().await
}
