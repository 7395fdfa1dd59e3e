//! `ledgermq admin dlq`: look at what consumer groups gave up, and give it back to them.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use ledgermq_client::Admin;
use ledgermq_common::output;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;

use super::admin_trace;
use super::delivery_ends::{self, DeliveryEnds};
use crate::table::table;

/// Letters given back by one request at most; fewer at a low rate, so that it is kept.
const REDRIVE_BATCH_MAX: usize = 100;
const BODY_SHOWN_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Subcommand)]
pub enum DeadLetterCommand {
    /// List the dead letters of a consumer group.
    List {
        consumer_group: String,
        /// Select dead letters by topic, id, tag, key, reason or property.NAME. May be repeated; all filters
        /// must match.
        #[arg(long = "filter", value_name = "FIELD=VALUE")]
        filters: Vec<String>,
        /// Maximum number of dead letters.
        #[arg(long, default_value_t = 100)]
        max: usize,
        /// Start at this position, for example after dead letters that cannot be read.
        #[arg(long, value_name = "GROUP:OFFSET", value_parser = position)]
        from: Option<wire::Cursor>,
    },
    /// Show one dead letter with its body.
    Show {
        consumer_group: String,
        /// Message id, or the position that `list` prints: GROUP:OFFSET.
        letter: String,
    },
    /// Redeliver dead letters to their consumer group. Each dead letter is redriven only once.
    Redrive {
        consumer_group: String,
        /// Select dead letters by topic, id, tag, key, reason or property.NAME. May be repeated; all filters
        /// must match.
        #[arg(long = "filter", value_name = "FIELD=VALUE")]
        filters: Vec<String>,
        /// Dead letters to redrive per second.
        #[arg(long, default_value_t = 100)]
        rate: u32,
        /// Count the matching dead letters without redriving them.
        #[arg(long)]
        dry_run: bool,
        /// Start at this position, for example after dead letters that cannot be read.
        #[arg(long, value_name = "GROUP:OFFSET", value_parser = position)]
        from: Option<wire::Cursor>,
    },
}

/// `is_script`: the answer is JSON. A group that no consumer has used yet then has no dead letters.
pub async fn run(
    admin: &Admin,
    command: DeadLetterCommand,
    is_script: bool,
) -> anyhow::Result<(String, Value)> {
    match command {
        DeadLetterCommand::List { consumer_group, filters, max, from } => {
            let pages = Pages::starting_at(admin, consumer_group.clone(), from).await?;
            let listed = list(admin, pages, &parse(&filters)?, max).await?;
            let is_empty = listed.1.as_array().is_none_or(Vec::is_empty);
            if is_empty && !is_script {
                must_exist(admin, &consumer_group).await?;
            }
            Ok(listed)
        }
        DeadLetterCommand::Show { consumer_group, letter } => show(admin, consumer_group, &letter).await,
        DeadLetterCommand::Redrive { consumer_group, filters, rate, dry_run, from } => {
            let pages = Pages::starting_at(admin, consumer_group.clone(), from).await?;
            let redriven = redrive(admin, pages, &parse(&filters)?, rate, dry_run).await?;
            if redriven.1["matched"] == 0 && !is_script {
                must_exist(admin, &consumer_group).await?;
            }
            Ok(redriven)
        }
    }
}

async fn list(
    admin: &Admin,
    mut pages: Pages,
    filters: &[Filter],
    max: usize,
) -> anyhow::Result<(String, Value)> {
    let mut letters = Vec::new();
    while let Some(page) = pages.next(admin).await? {
        letters.extend(page.into_iter().filter(|letter| filters.iter().all(|filter| filter.holds(letter))));
        if letters.len() >= max {
            break;
        }
    }
    letters.truncate(max);
    let mut table = table(&["letter", "message id", "topic", "reason", "attempts", "size", "redriven"]);
    for letter in &letters {
        table.add_row([
            format!("{}:{}", letter.group, letter.offset),
            letter.message_id.clone(),
            letter.topic.clone(),
            letter.reason.clone(),
            letter.attempts.to_string(),
            crate::human::bytes_unless_piped(letter.body_bytes.into()),
            if letter.redriven { "yes" } else { "no" }.to_owned(),
        ]);
    }
    Ok((table.to_string(), letters.iter().map(as_json).collect()))
}

/// An empty list would hide a name that is spelt wrongly.
async fn must_exist(admin: &Admin, consumer_group: &str) -> anyhow::Result<()> {
    let request = wire::ShowConsumerGroupRequest { name: consumer_group.to_owned(), with_members: false };
    let shown = admin.show_consumer_group(request).await?.consumer_group;
    let exists = shown.is_some_and(|shown| shown.exists);
    ensure!(exists, "consumer group {consumer_group} does not exist; see `ledgermq admin group list`");
    Ok(())
}

fn position(text: &str) -> Result<wire::Cursor, &'static str> {
    let parts = text.rsplit_once(':').and_then(|(group, offset)| Some((group, offset.parse().ok()?)));
    let (group, offset) = parts.ok_or("expected a broker group and an offset, such as group-1:0")?;
    Ok(wire::Cursor { group: group.to_owned(), offset })
}

/// Where the letter lies: as it is written, or that of the message with this id.
async fn find(admin: &Admin, consumer_group: &str, letter: &str) -> anyhow::Result<wire::Cursor> {
    if let Ok(position) = position(letter) {
        return Ok(position);
    }
    let mut pages = Pages::of(consumer_group.to_owned());
    let (mut found, mut count) = (None, 0);
    // The newest, if it was given up more than once.
    while let Some(page) = pages.next(admin).await? {
        count += page.iter().filter(|of| of.message_id == letter).count();
        found = page.into_iter().rev().find(|of| of.message_id == letter).or(found);
    }
    if found.is_none() {
        must_exist(admin, consumer_group).await?;
    }
    let found = found.with_context(|| format!("{consumer_group} has no dead letter {letter}"))?;
    if count > 1 {
        output::note(format_args!(
            "{count} dead letters have this id; showing {}:{}. `ledgermq admin dlq list` has the positions of the others",
            found.group, found.offset
        ));
    }
    Ok(wire::Cursor { group: found.group, offset: found.offset })
}

async fn show(admin: &Admin, consumer_group: String, letter: &str) -> anyhow::Result<(String, Value)> {
    let from = find(admin, &consumer_group, letter).await?;
    let request = wire::ListDeadLettersRequest {
        consumer_group: consumer_group.clone(),
        from: Some(from.clone()),
        max: 1,
        with_body: true,
    };
    let found = admin.list_dead_letters(request).await?.letters;
    let found = found.into_iter().find(|found| found.group == from.group && found.offset == from.offset);
    let letter = found
        .with_context(|| format!("dead letter {letter} does not exist; see `ledgermq admin dlq list`"))?;
    let ends = ends_of(admin, &consumer_group, &letter).await;
    let mut value = as_json(&letter);
    let body = super::body::add(&mut value, &letter.body, BODY_SHOWN_BYTES_MAX);
    value["refused"] = json!(ends.map(|ends| ends.refused));
    value["unanswered"] = json!(ends.map(|ends| ends.unanswered));
    let text = format!(
        "message {} of topic {} queue {} offset {}\nreason: {}, attempts: {}{}\ntag: {}\nkeys: \
         {}\nproperties: {}\nredriven: {}\n\n{body}",
        letter.message_id,
        letter.topic,
        letter.queue,
        letter.queue_offset,
        letter.reason,
        letter.attempts,
        ends.map_or_else(String::new, |ends| format!(": {ends}")),
        letter.tag.as_deref().unwrap_or(""),
        letter.keys.join(" "),
        letter.properties.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "),
        if letter.redriven { "yes" } else { "no" },
    );
    Ok((text, value))
}

/// A letter is shown all the same where its history cannot be read.
async fn ends_of(admin: &Admin, consumer_group: &str, letter: &wire::DeadLetter) -> Option<DeliveryEnds> {
    let history = admin_trace::read_briefly(admin, &letter.message_id, &letter.topic).await.ok()?;
    delivery_ends::of_dead_letter(&history, consumer_group)
}

async fn redrive(
    admin: &Admin,
    mut pages: Pages,
    filters: &[Filter],
    rate: u32,
    dry_run: bool,
) -> anyhow::Result<(String, Value)> {
    ensure!(rate > 0, "--rate must be at least 1");
    let batch = (rate as usize / 10).clamp(1, REDRIVE_BATCH_MAX);
    let mut pace = tokio::time::interval(Duration::from_secs(1) * batch as u32 / rate);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut matched, mut redriven, mut rejection) = (0usize, 0u64, None);
    let consumer_group = pages.consumer_group.clone();
    let after = |redriven: u64, error: anyhow::Error| match redriven {
        0 => error,
        _ => error.context(format!("{redriven} dead letters were redriven before this error")),
    };
    while let Some(page) = pages.next(admin).await.map_err(|error| after(redriven, error))? {
        let wanted: Vec<wire::DeadLetter> = page
            .into_iter()
            .filter(|letter| !letter.redriven && filters.iter().all(|filter| filter.holds(letter)))
            .collect();
        matched += wanted.len();
        if dry_run {
            continue;
        }
        for letters in wanted.chunks(batch) {
            pace.tick().await;
            let request = wire::RedriveDeadLettersRequest {
                consumer_group: consumer_group.clone(),
                group: letters.first().map(|letter| letter.group.clone()).unwrap_or_default(),
                offsets: letters.iter().map(|letter| letter.offset).collect(),
            };
            match admin.redrive_dead_letters(request).await {
                Ok(done) => redriven += u64::from(done.redriven),
                // Dead letters that cannot be delivered must not hold up the later ones.
                Err(error) if error.to_string().contains("cannot be redriven") => {
                    rejection = rejection.or(Some(error))
                }
                Err(error) => return Err(after(redriven, error.into())),
            }
        }
    }
    if let Some(error) = rejection {
        anyhow::bail!(
            "not all of {matched} dead letters were redriven, and `ledgermq admin dlq list` shows which remain: {error}"
        );
    }
    let text = if dry_run {
        format!("{matched} dead letters would be redriven to {consumer_group}")
    } else {
        format!("redrove {redriven} of {matched} dead letters to {consumer_group}")
    };
    Ok((text, json!({ "matched": matched, "redriven": redriven })))
}

/// All letters of a consumer group, page by page. A page lies within one broker group.
struct Pages {
    consumer_group: String,
    /// The value of `--from`, until the first page is read.
    start: Option<wire::Cursor>,
    from: Option<wire::Cursor>,
    is_done: bool,
}

impl Pages {
    fn of(consumer_group: String) -> Self {
        Self { consumer_group, start: None, from: None, is_done: false }
    }

    async fn starting_at(
        admin: &Admin,
        consumer_group: String,
        from: Option<wire::Cursor>,
    ) -> anyhow::Result<Self> {
        // The broker would begin with the next name.
        if let Some(wire::Cursor { group, .. }) = &from {
            let groups = admin.cluster_status(wire::ClusterStatusRequest {}).await?.groups;
            ensure!(
                groups.iter().any(|known| known.name == *group),
                "--from: broker group {group} does not exist; see `ledgermq cluster status`"
            );
        }
        Ok(Self { start: from.clone(), from, ..Self::of(consumer_group) })
    }

    async fn next(&mut self, admin: &Admin) -> anyhow::Result<Option<Vec<wire::DeadLetter>>> {
        if self.is_done {
            return Ok(None);
        }
        let request = wire::ListDeadLettersRequest {
            consumer_group: self.consumer_group.clone(),
            from: self.from.take(),
            ..wire::ListDeadLettersRequest::default()
        };
        let page = admin.list_dead_letters(request).await.inspect_err(|error| {
            if error.to_string().contains("cannot be read") {
                output::note(format_args!(
                    "to reach the later dead letters, use `dlq list` or `dlq redrive` with --from GROUP:OFFSET, or \
                     `dlq show` with a position"
                ));
            }
        })?;
        if let Some(wire::Cursor { group, offset }) = self.start.take()
            && page.letters.first().is_none_or(|letter| letter.group != group)
            && page.next.as_ref().is_none_or(|next| next.group != group)
        {
            output::note(format_args!(
                "--from: {} has no dead letter at or after offset {offset} in broker group {group}; continuing with \
                 any later broker groups. `ledgermq admin dlq list` shows the positions",
                self.consumer_group
            ));
        }
        self.is_done = page.next.is_none();
        self.from = page.next;
        Ok(Some(page.letters))
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Filter {
    Topic(String),
    Id(String),
    Tag(String),
    Key(String),
    Reason(String),
    Property(String, String),
}

fn parse(filters: &[String]) -> anyhow::Result<Vec<Filter>> {
    filters
        .iter()
        .map(|text| {
            let (field, value) = text
                .split_once('=')
                .with_context(|| format!("invalid filter \"{text}\": expected FIELD=VALUE"))?;
            let value = value.to_owned();
            Ok(match field {
                "topic" => Filter::Topic(value),
                "id" => Filter::Id(value),
                "tag" => Filter::Tag(value),
                "key" => Filter::Key(value),
                "reason" => Filter::Reason(value),
                _ => match field.strip_prefix("property.") {
                    Some(name) => Filter::Property(name.to_owned(), value),
                    None => anyhow::bail!(
                        "unknown filter field \"{field}\": expected topic, id, tag, key, reason or \
                         property.NAME"
                    ),
                },
            })
        })
        .collect()
}

impl Filter {
    fn holds(&self, letter: &wire::DeadLetter) -> bool {
        match self {
            Self::Topic(topic) => letter.topic == *topic,
            Self::Id(id) => letter.message_id == *id,
            Self::Tag(tag) => letter.tag.as_deref() == Some(tag),
            Self::Key(key) => letter.keys.contains(key),
            Self::Reason(reason) => letter.reason == *reason,
            Self::Property(name, value) => letter.properties.get(name) == Some(value),
        }
    }
}

fn as_json(letter: &wire::DeadLetter) -> Value {
    json!({
        "group": letter.group, "offset": letter.offset, "message_id": letter.message_id,
        "topic": letter.topic, "queue": letter.queue, "queue_offset": letter.queue_offset,
        "attempts": letter.attempts, "reason": letter.reason, "at_ms": letter.at_ms,
        "born_ms": letter.born_ms, "tag": letter.tag, "keys": letter.keys,
        "properties": letter.properties, "body_bytes": letter.body_bytes, "redriven": letter.redriven,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_names_a_field_of_the_letter_and_what_it_must_be() {
        let letter = wire::DeadLetter {
            topic: "orders".to_owned(),
            keys: vec!["k=1".to_owned()],
            properties: [("colour".to_owned(), "red".to_owned())].into(),
            ..wire::DeadLetter::default()
        };
        for (text, holds) in [
            ("topic=orders", true),
            ("topic=order", false),
            ("key=k=1", true),
            ("tag=x", false),
            ("property.colour=red", true),
            ("property.size=red", false),
        ] {
            let filters = parse(&[text.to_owned()]).expect(text);
            assert_eq!(filters.iter().all(|filter| filter.holds(&letter)), holds, "{text}");
        }
        assert!(parse(&["colour".to_owned()]).is_err());
        assert!(parse(&["colour=red".to_owned()]).is_err());
    }
}
