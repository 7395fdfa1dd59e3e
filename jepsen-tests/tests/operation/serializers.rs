//! Bodies that Confluent's serializers write are shown with the values that its deserializers return.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_jepsen_tests::installation::{folder, python};
use ledgermq_schemas::{Schemas, SchemasSection};
use serde::Deserialize;
use serde_json::Value;

const FOLDER: &str = "clients/kafka/serializers";

#[derive(Deserialize)]
struct Written {
    registry: String,
    cases: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    body: String,
    value: Value,
    /// The full name of a Protobuf message.
    r#type: String,
}

#[tokio::test]
async fn bodies_are_shown_as_confluents_deserializers_read_them() -> Result<()> {
    let Some(python) = python(FOLDER)? else { return Ok(()) };
    let mut command = Command::new(python);
    command.arg("-B").arg(folder(FOLDER).join("serializers.py")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let (mut writer, mut line) = (command.spawn()?, String::new());
    BufReader::new(writer.stdout.take().context("a pipe")?).read_line(&mut line)?;
    let Written { registry, cases } = serde_json::from_str(&line).context("the error is printed above")?;
    ensure!(cases.len() > 40, "only {} bodies", cases.len());
    let (schemas, _) = Schemas::open(&SchemasSection { registry, ..Default::default() });
    for Case { body, value, r#type } in cases {
        let decoded = schemas.decode("payments", &BASE64.decode(body)?).await;
        let mut shown: Value = serde_json::from_str(&decoded.json).with_context(|| format!("{decoded:?}"))?;
        let named = shown.as_object_mut().and_then(|members| members.remove("@type"));
        assert_eq!(shown, value, "{decoded:?}");
        let remarks = (named.as_ref().and_then(Value::as_str), decoded.problem.as_str());
        match r#type.as_str() {
            "" | "All" | "shop.Payment" => assert_eq!(remarks, (None, "")),
            // A serializer that does not count the map gives `Closed` the same index.
            "shop.Batch.Opened" => assert!(remarks.1.contains("may be shop.Batch.Opened"), "{decoded:?}"),
            name => assert_eq!(remarks, (Some(name), "")),
        }
    }
    ensure!(writer.wait()?.success());
    Ok(())
}
