//! `ledgermq admin why`: where a message is for a consumer group.
//!
//! The brokers' state says where it is now. Of one that is consumed or gone it does not say how; the log does,
//! for as long as it is kept.

use ledgermq_admin::codes::MessageState;
use ledgermq_client::Admin;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_trace::{self, History};
use super::delivery_ends;

pub async fn why(
    admin: &Admin,
    topic: String,
    message_id: String,
    consumer_group: String,
) -> anyhow::Result<(String, Value)> {
    let request = wire::WhyRequest {
        topic: topic.clone(),
        message_id: message_id.clone(),
        consumer_group: consumer_group.clone(),
    };
    let by = Some(wire::query_messages_request::By::MessageId(message_id.clone()));
    let query = wire::QueryMessagesRequest { topic: topic.clone(), by, max: 2, ..Default::default() };
    let (explained, answer, matches) =
        tokio::join!(admin.explain_message(request.clone()), admin.why(request), admin.query_messages(query));
    // Older releases have no explanation, and their `Why` fails if any broker group is unavailable.
    let explanation = explained.ok().and_then(|explained| explained.explanation);
    let explanation = explanation.filter(|explanation| explanation.code != MessageState::Unknown.code());
    let answer = match (answer, &explanation) {
        (Ok(answer), _) => answer,
        (Err(_), Some(explanation)) => {
            wire::WhyResponse { verdict: explanation.message.clone(), parts: Vec::new() }
        }
        (Err(error), None) => return Err(error.into()),
    };
    // The verdict is a released JSON value, and keeps its wording.
    let (mut verdict, mut ends) = (answer.verdict, None);
    if answer.parts.iter().any(|part| part.found)
        && let Ok(history) = admin_trace::read_briefly(admin, &message_id, &topic).await
    {
        match end_of(&history, &consumer_group) {
            Some(end) => verdict = end,
            None => ends = delivery_ends::of_dead_letter(&history, &consumer_group),
        }
    }
    let mut text = explanation.as_ref().map_or(&verdict, |explanation| &explanation.message).clone();
    if let Some(ends) = ends {
        verdict = format!("{verdict}: {ends}");
        text.push_str(&format!("\nIts deliveries were {ends}."));
    }
    if matches.is_ok_and(|found| found.messages.len() > 1) {
        text.push_str("\nSeveral records have this id, and this describes one; `ledgermq admin message query` lists them.");
    }
    for part in answer.parts.iter().filter(|part| !part.facts.is_empty()) {
        let facts: Vec<String> = part.facts.iter().map(admin_trace::fact_as_text).collect();
        text.push_str(&format!("\n\nbroker group {}:\n{}", part.group, facts.join("\n")));
    }
    let parts: Vec<Value> = answer
        .parts
        .iter()
        .map(|part| {
            let facts: serde_json::Map<String, Value> =
                part.facts.iter().map(|fact| (fact.name.clone(), json!(fact.value))).collect();
            json!({ "group": part.group, "facts": facts })
        })
        .collect();
    let (code, message) = explanation.map(|explanation| (explanation.code, explanation.message)).unzip();
    Ok((text, json!({ "verdict": verdict, "code": code, "explanation": message, "parts": parts })))
}

/// How the message ended for the group; `None` while it has not, or where the log does not say.
fn end_of(history: &History, consumer_group: &str) -> Option<String> {
    if history.is_cut {
        return None;
    }
    let of_group = |row: &&wire::TraceRow| row.consumer_group == consumer_group;
    let expired = history.rows.iter().rev().find(|row| row.what == "expired");
    let last = history.rows.iter().rev().filter(of_group).find(|row| {
        matches!(
            row.what.as_str(),
            "delivered" | "acknowledged" | "passed over" | "dead-lettered" | "redriven" | "group moved"
        )
    });
    let at = |row: &wire::TraceRow| date_of(UnixMillis(row.log_time_ms));
    let ended = last.and_then(|row| match row.what.as_str() {
        "acknowledged" => {
            let attempt = row.attempt.map_or_else(String::new, |attempt| format!(", attempt {attempt}"));
            Some(format!("consumed: {consumer_group} acknowledged it at {}{attempt}", at(row)))
        }
        "passed over" => Some(format!(
            "passed over at {}: no member of {consumer_group} had a filter that it matches",
            at(row)
        )),
        "group moved" if row.detail.ends_with("passed over") => {
            Some(format!("passed over: {consumer_group} was moved behind it at {}", at(row)))
        }
        _ => None,
    });
    match (expired, ended) {
        (None, ended) => ended,
        (Some(expired), Some(ended)) => Some(format!("{ended}; it expired at {}", at(expired))),
        (Some(expired), None) => {
            let before = match last {
                Some(row) => format!("{consumer_group} had not acknowledged it (last: {})", row.what),
                None => format!("{consumer_group} had not received it"),
            };
            Some(format!("expired at {}, as {}; {before}", at(expired), expired.detail))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(rows: &[(&str, &str, &str)]) -> History {
        let row = |(what, group, detail): &(&str, &str, &str)| wire::TraceRow {
            what: (*what).to_owned(),
            consumer_group: (*group).to_owned(),
            detail: (*detail).to_owned(),
            log_time_ms: 1_797_588_000_000,
            ..wire::TraceRow::default()
        };
        History { rows: rows.iter().map(row).collect(), ..History::default() }
    }

    #[test]
    fn what_is_over_for_a_group_is_told_as_the_log_has_it() {
        let (delivered, acknowledged) = (("delivered", "billing", ""), ("acknowledged", "billing", ""));
        let expired = ("expired", "", "its topic keeps messages no longer");
        for (rows, told) in [
            (vec![delivered], None),
            (vec![("acknowledged", "other", "")], None),
            (vec![delivered, acknowledged], Some("billing acknowledged it at 2026-12-18T10:00:00Z")),
            (vec![acknowledged, ("redriven", "billing", "")], None),
            (vec![("passed over", "billing", "")], Some("no member of billing had a filter")),
            (vec![("group moved", "billing", "to offset 9: it is passed over")], Some("moved behind it")),
            (vec![("group moved", "billing", "to offset 0: it comes again")], None),
            (vec![expired], Some("billing had not received it")),
            (vec![delivered, expired], Some("billing had not acknowledged it")),
            (vec![acknowledged, expired], Some("; it expired at 2026-12-18T10:00:00Z")),
        ] {
            let end = end_of(&history(&rows), "billing");
            assert_eq!(end.is_some(), told.is_some(), "{rows:?}: {end:?}");
            assert!(end.unwrap_or_default().contains(told.unwrap_or_default()), "{rows:?}");
        }
        assert_eq!(end_of(&History { is_cut: true, ..history(&[acknowledged]) }, "billing"), None);
    }
}
