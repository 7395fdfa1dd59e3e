//! `ledgermq admin topic set` and `ledgermq admin retention`: how long messages are kept, and what the
//! log is kept for.

use ledgermq_client::Admin;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_common::output;
use ledgermq_common::times;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use crate::human;
use crate::table::table;

/// `30s`, `15m`, `72h`, `7d`; `forever`; `default`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Default,
    Forever,
    Ms(u64),
}

pub fn parse(text: &str) -> Result<Retention, String> {
    match text {
        "default" => return Ok(Retention::Default),
        "forever" => return Ok(Retention::Forever),
        _ => {}
    }
    let number = times::length_ms(text, None);
    if let Err(ambiguous @ times::TimeError::Months(_)) = &number {
        return Err(ambiguous.to_string());
    }
    let number = number.ok().filter(|ms| *ms > 0);
    number.map(Retention::Ms).ok_or_else(|| {
        format!("invalid retention \"{text}\": expected a duration (30s, 15m, 72h, 7d), forever or default")
    })
}

pub async fn set(
    admin: &Admin,
    topic: String,
    retention: Retention,
    yes: bool,
) -> anyhow::Result<(String, Value)> {
    confirm(admin, &topic, retention, yes).await?;
    let retention_ms = match retention {
        Retention::Default => None,
        Retention::Forever => Some(0),
        Retention::Ms(ms) => Some(ms),
    };
    let request = wire::SetTopicRetentionRequest { topic: topic.clone(), retention_ms };
    let answer = admin.set_topic_retention(request).await?;
    let kept = answer.parts.first().map(kept_for).unwrap_or_default();
    Ok((format!("retention of topic {topic}: {kept}"), as_json(&answer)))
}

/// Asks a person at a terminal before a retention that may delete messages.
pub async fn confirm(admin: &Admin, topic: &str, retention: Retention, yes: bool) -> anyhow::Result<()> {
    match retention {
        _ if yes || !output::is_interactive() => Ok(()),
        Retention::Forever => Ok(()),
        Retention::Ms(ms) => confirm_deletion(admin, topic, ms).await,
        // Brokers do not report the default of a topic that overrides it.
        Retention::Default => {
            let present = admin.show_retention(wire::ShowRetentionRequest { topic: topic.to_owned() }).await;
            output::confirm(
                &format!(
                    "This deletes any messages of topic {topic} that are older than the default retention"
                ),
                present.is_ok_and(|present| present.parts.iter().all(|part| !part.own_retention)),
            )
        }
    }
}

/// Asks unless the topic is known to have no message beyond the retention.
async fn confirm_deletion(admin: &Admin, topic: &str, retention_ms: u64) -> anyhow::Result<()> {
    let to_ms = SystemClock.now().get().saturating_sub(retention_ms).max(1);
    let (older, before) = (count(admin, topic, to_ms).await, times::date_of(UnixMillis(to_ms)));
    let how_many = older.map_or_else(String::new, |older| format!(" ({older})"));
    output::confirm(
        &format!(
            "This deletes the messages of topic {topic} from before {before}{how_many}, consumed or not"
        ),
        older == Some(0),
    )
}

/// Asks a person at a terminal before another setting that may delete messages.
pub async fn confirm_setting(admin: &Admin, topic: &str, key: &str, yes: bool) -> anyhow::Result<()> {
    if yes || !output::is_interactive() {
        return Ok(());
    }
    let retained = count(admin, topic, 0).await;
    let how_many = retained.map_or_else(String::new, |retained| format!(" (up to {retained})"));
    let question = format!("This {key} may delete messages of topic {topic}{how_many}, consumed or not");
    output::confirm(&question, retained == Some(0))
}

/// `None` if the broker is of an earlier release, or the user may not inspect the topic.
async fn count(admin: &Admin, topic: &str, to_ms: u64) -> Option<u64> {
    let request = wire::ShowMessageCountRequest { topic: topic.to_owned(), from_ms: 0, to_ms };
    admin.show_message_count(request).await.ok().map(|count| count.messages)
}

pub async fn show(admin: &Admin, topic: Option<String>) -> anyhow::Result<(String, Value)> {
    let topic = topic.unwrap_or_default();
    let answer = admin.show_retention(wire::ShowRetentionRequest { topic: topic.clone() }).await?;
    let mut log =
        table(&["group", "on disk", "oldest", "kept from", "held by", "purged", "expired", "relocated"]);
    for part in &answer.parts {
        log.add_row([
            part.group.clone(),
            human::bytes_unless_piped(part.log_end.saturating_sub(part.log_start)),
            oldest(part),
            part.released_below.to_string(),
            part.held_by.clone(),
            part.purged_index.to_string(),
            part.expired_messages.to_string(),
            format!("{} ({} bytes)", part.carried_records, part.carried_bytes),
        ]);
    }
    let mut text = log.to_string();
    if let Some(part) = answer.parts.first().filter(|_| !topic.is_empty()) {
        text = format!("retention of topic {topic}: {}\n\n{text}", kept_for(part));
        let mut unread = table(&["group", "consumer group", "expired unread"]);
        for part in &answer.parts {
            for reader in &part.expired_unread {
                let row = [part.group.clone(), reader.consumer_group.clone(), reader.messages.to_string()];
                unread.add_row(row);
            }
        }
        text = format!("{text}\n\n{unread}");
    }
    let mut json = as_json(&answer);
    // A broker of an earlier release does not know the call.
    match admin.show_tiering(wire::ShowTieringRequest { topic: topic.clone() }).await {
        Ok(tiering) if tiering.parts.iter().any(is_tiered) => {
            text = format!("{text}\n\n{}", tiering_text(&tiering.parts, &topic));
            json["tiering"] = tiering.parts.iter().map(tiering_json).collect();
        }
        Ok(_) => {}
        Err(error) => crate::output::note(format_args!("what is in a bucket is not shown: {error}")),
    }
    Ok((text, json))
}

fn is_tiered(part: &wire::TieringPart) -> bool {
    !part.local_window.is_empty() || part.evicted_bytes + part.returning_bytes > 0
}

fn tiering_text(parts: &[wire::TieringPart], topic: &str) -> String {
    let bytes = human::bytes_unless_piped;
    let mut groups = table(&["group", "local window", "local", "in the bucket", "objects", "location"]);
    let mut of_topic = table(&["group", "local messages", "messages in the bucket", "size in the bucket"]);
    let mut notes = String::new();
    for part in parts {
        let (group, window) = (&part.group, Some(part.local_window.as_str()).filter(|of| !of.is_empty()));
        groups.add_row([
            group.clone(),
            window.unwrap_or("off").to_owned(),
            bytes(part.local_bytes),
            bytes(part.evicted_bytes + part.returning_bytes),
            part.objects.to_string(),
            part.location.clone(),
        ]);
        of_topic.add_row([
            group.clone(),
            part.topic_local_messages.to_string(),
            part.topic_evicted_messages.to_string(),
            bytes(part.topic_evicted_bytes),
        ]);
        if !part.sources.is_empty() {
            let (size, sources) = (indicatif::HumanBytes(part.source_bytes), part.sources.join(" and "));
            notes += &format!("\n{group} still reads {size} from {sources}; do not delete that");
        }
        if part.returning_bytes > 0 {
            notes += &format!(
                "\nthe leader of {group} has yet to download {}",
                indicatif::HumanBytes(part.returning_bytes)
            );
        }
    }
    if topic.is_empty() { format!("{groups}{notes}") } else { format!("{groups}{notes}\n\n{of_topic}") }
}

fn tiering_json(part: &wire::TieringPart) -> Value {
    json!({
        "group": part.group, "local_window": part.local_window, "location": part.location,
        "local_bytes": part.local_bytes, "evicted_bytes": part.evicted_bytes, "objects": part.objects,
        "unused_bytes": part.unused_bytes, "returning_bytes": part.returning_bytes,
        "sources": part.sources, "source_bytes": part.source_bytes,
        "topic_local_messages": part.topic_local_messages,
        "topic_evicted_messages": part.topic_evicted_messages, "topic_evicted_bytes": part.topic_evicted_bytes,
    })
}

fn oldest(part: &wire::RetentionPart) -> String {
    match part.oldest_ms {
        0 => String::new(),
        ms => times::date_of(UnixMillis(ms)),
    }
}

fn kept_for(part: &wire::RetentionPart) -> String {
    let whose = if part.own_retention { "topic setting" } else { "broker default" };
    match part.retention_ms {
        0 => format!("forever ({whose})"),
        ms => format!("{} ({whose})", times::length_of(ms)),
    }
}

fn as_json(answer: &wire::RetentionResponse) -> Value {
    let part = |part: &wire::RetentionPart| {
        json!({
            "group": part.group, "log_start": part.log_start, "log_end": part.log_end,
            "released_below": part.released_below, "purged_index": part.purged_index,
            "oldest_ms": part.oldest_ms, "held_by": part.held_by,
            "expired_messages": part.expired_messages, "carried_records": part.carried_records,
            "carried_bytes": part.carried_bytes, "retention_ms": part.retention_ms,
            "own_retention": part.own_retention,
            "expired_unread": part.expired_unread.iter().map(|reader| json!({
                "consumer_group": reader.consumer_group, "messages": reader.messages,
            })).collect::<Vec<_>>(),
        })
    };
    json!({ "groups": answer.parts.iter().map(part).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_to_keep_are_read_with_their_unit() {
        assert_eq!(parse("7d"), Ok(Retention::Ms(7 * 86_400_000)));
        assert_eq!(parse("90m"), Ok(Retention::Ms(5_400_000)));
        assert_eq!(parse("forever"), Ok(Retention::Forever));
        assert_eq!(parse("default"), Ok(Retention::Default));
        for wrong in ["", "7", "0d", "-1h", "1w", "99999999999999999d"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
