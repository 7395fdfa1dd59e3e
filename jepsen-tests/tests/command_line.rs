//! The command line as people type it, against a cluster of real processes.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use ledgermq_jepsen_tests::bed::{Bed, binary};

/// Status, standard output and standard error of one command.
fn run(bed: &Bed, line: &str) -> Result<(bool, String, String)> {
    let points = bed.cluster.broker_access_points();
    let Output { status, stdout, stderr } =
        Command::new(binary()?).args(line.split(' ')).env("LEDGERMQ_ENDPOINT", points).output()?;
    Ok((status.success(), String::from_utf8(stdout)?, String::from_utf8(stderr)?))
}

fn told(bed: &Bed, line: &str) -> Result<String> {
    let (is_good, out, error) = run(bed, line)?;
    ensure!(is_good && error.is_empty(), "{line}: {out}{error}");
    Ok(out)
}

fn refused(bed: &Bed, line: &str, why: &str) -> Result<()> {
    let (is_good, out, error) = run(bed, line)?;
    ensure!(!is_good && out.is_empty() && error.contains(why), "{line}: {out}{error}");
    Ok(())
}

/// As `| head -1` ends, which has enough before the command has begun to print.
fn unread(bed: &Bed, line: &str) -> Result<()> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let points = bed.cluster.broker_access_points();
    let mut command = Command::new(binary()?);
    command.args(line.split(' ')).env("LEDGERMQ_ENDPOINT", points).stdout(writer).stderr(Stdio::piped());
    let Output { status, stderr, .. } = command.output()?;
    ensure!(status.success() && stderr.is_empty(), "{line}: {status}: {}", String::from_utf8_lossy(&stderr));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_tell_what_they_did_and_what_is_wrong_with_what_was_typed() -> Result<()> {
    let bed = Bed::stable(|_| {}).await?;
    told(&bed, "admin topic create orders --queues 1")?;
    for line in ["admin topic list", "admin --json topic list", "admin cluster status"] {
        unread(&bed, line)?;
    }
    refused(&bed, "receive --topic orders --group billing --filter red|blue", "write \"red||blue\"")?;
    refused(&bed, "receive --topic orders --group billing --wait 300ms", "no message in orders for billing")?;
    let ids = told(&bed, "send --topic orders --body hello --tag red --count 3")?;
    let id = ids.lines().next().unwrap_or_default();
    ensure!(
        told(&bed, "receive --topic orders --group billing --filter red,blue --count 3")?.lines().count()
            == 3
    );

    let why = told(&bed, &format!("admin why orders {id} billing"))?;
    ensure!(why.contains("billing acknowledged it at 20"), "{why}");

    // Scripts have no terminal, so nothing is asked.
    let moved = told(&bed, "admin group reset billing orders --to 2h")?;
    ensure!(
        moved.contains("3 messages are ready, starting at 20") && moved.contains("3 of them for redelivery"),
        "{moved}"
    );
    let moved = told(&bed, "admin group reset billing orders --to now --yes")?;
    ensure!(moved.contains("0 messages are ready"), "{moved}");
    refused(&bed, "admin group reset billing orders --to yesterday", "an age (2h, 3d)")?;
    refused(&bed, "admin group reset billing order --to end", "order")?;

    let letters = told(&bed, "admin dlq list billing")?;
    ensure!(letters.lines().count() == 1, "the header alone: {letters}");
    refused(&bed, "admin dlq list biling", "consumer group biling does not exist")?;
    refused(&bed, "admin dlq redrive biling", "consumer group biling does not exist")?;
    ensure!(told(&bed, "admin --json dlq list not-used-yet")?.trim() == "[]", "as scripts know it");
    refused(&bed, &format!("admin dlq show billing {id}"), "billing has no dead letter")?;

    // One delivery to a program that ends without an answer, and no second one.
    told(&bed, "admin group set dying --max-attempts 1")?;
    let left = told(&bed, "receive --topic orders --group dying --no-ack --json")?;
    let left: serde_json::Value = serde_json::from_str(&left)?;
    let id = left["message_id"].as_str().unwrap_or_default();
    while bed.admin(&["dlq", "list", "dying"])?.as_array().is_none_or(Vec::is_empty) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let letter = told(&bed, &format!("admin dlq show dying {id}"))?;
    ensure!(letter.contains("attempts: 1: left without an answer once"), "{letter}");
    let why = told(&bed, &format!("admin why orders {id} dying"))?;
    ensure!(why.contains("moved to the dead letters of dying") && why.contains("without an answer"), "{why}");

    // It is passed over together with what comes behind it and is wanted.
    told(&bed, "send --topic orders --body other --tag green")?;
    told(&bed, "receive --topic orders --group blues --filter green")?;
    let why = told(&bed, &format!("admin why orders {id} blues"))?;
    ensure!(why.contains("it matched the filter of no consumer of blues"), "{why}");

    // A broker group that is slow to respond makes these incomplete, which their exit status says.
    for (line, expected) in [
        ("top", "Consumer groups by lag (3 of 3)"),
        ("admin topic stats --search ORD", "\norders  1       4 "),
        ("admin group stats --sort dead-letters", "\ndying "),
        ("admin group lag dying orders", "END OFFSET"),
        ("admin group backlog new orders --json", "\"ready\":4"),
        ("admin message newest orders --max 1", "green"),
        ("admin history --topic orders", "BYTES IN/S"),
        ("admin timer list --json", "\"pending\":0"),
        ("admin clients --json", "\"unavailable\":[]"),
        ("admin whoami", "anonymous; access.mode is disabled"),
    ] {
        let complete = (0..10).find_map(|_| told(&bed, line).ok());
        let out = complete.map_or_else(|| told(&bed, line), Ok)?;
        ensure!(out.contains(expected), "{line}: {out}");
    }
    let mut reports = (0..10).filter_map(|_| run(&bed, "doctor").ok());
    let report = reports.find(|(_, out, _)| out.contains("Consumer group dying has 1 dead letter."));
    ensure!(report.as_ref().is_some_and(|(is_ok, out, _)| *is_ok == out.starts_with("OK: ")), "{report:?}");

    told(&bed, "admin topic create files --queues 1")?;
    let file = ledgermq_client::Message::new("files", vec![0xff, 0]);
    let points = bed.cluster.broker_access_points();
    let client = ledgermq_client::Client::builder(&points).connect().await?;
    client.producer().send(file).await?;
    unread(&bed, "receive --topic files --group copies")?;
    let file = told(&bed, "receive --topic files --group copies --json")?;
    ensure!(file.contains(r#""delivery_attempt":1"#) && file.contains(r#""body_base64":"/wA=""#), "{file}");
    let line = "receive --topic files --group raw --namespace staging --endpoint";
    let raw = Command::new(binary()?).args(line.split(' ')).arg(points).output()?;
    ensure!(raw.stdout == [0xff, 0, b'\n'], "{raw:?}");
    ensure!(String::from_utf8(raw.stderr)?.contains("ignores the namespace"));

    told(&bed, "admin topic create twins --queues 1")?;
    for body in ["paid", "refunded"] {
        client.producer().send(ledgermq_client::Message::new("twins", body).id("order-7")).await?;
    }
    told(&bed, "receive --topic twins --group dying --no-ack --count 2")?;
    while told(&bed, "admin dlq list dying")?.matches("order-7").count() < 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (is_good, _, note) = run(&bed, "admin dlq show dying order-7")?;
    ensure!(is_good && note.contains("2 dead letters have this id"), "{note}");
    let why = told(&bed, "admin why twins order-7 dying")?;
    ensure!(why.contains("Several records have this id"), "{why}");

    let letters = told(&bed, "admin dlq list dying")?;
    let last = letters.lines().last().and_then(|row| row.split(' ').next()).unwrap_or_default();
    ensure!(told(&bed, &format!("admin dlq list dying --from {last}"))?.lines().count() == 2, "{letters}");
    let redriven = told(&bed, &format!("admin dlq redrive dying --from {last}"))?;
    ensure!(redriven.contains("redrove 1 of 1 "), "{redriven}");
    let (group, _) = last.split_once(':').unwrap_or_default();
    for (from, is_beyond) in [(last.to_owned(), false), (format!("{group}:1000"), true)] {
        let (is_good, _, note) = run(&bed, &format!("admin dlq redrive dying --dry-run --from {from}"))?;
        ensure!(is_good && note.contains("no dead letter at or after offset") == is_beyond, "{from}: {note}");
    }
    refused(&bed, "admin dlq list dying --from misspelt:0", "broker group misspelt does not exist")?;
    refused(&bed, "admin dlq redrive dying --from 7", "expected a broker group and an offset")?;

    told(&bed, "admin group delete billing")?;
    refused(&bed, "admin group delete billing", "consumer group billing does not exist")?;
    bed.passed().await
}
