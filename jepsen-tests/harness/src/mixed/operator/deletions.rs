//! The steps that end messages. Each enters in the accounts which messages it may have ended, and which of them must
//! be gone. A command that names a queue or an offset is preceded by a *census*, which reads what is stored where.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use ledgermq_checkers::accounts::{Change, Clients, Effect, Reason};
use ledgermq_client::proto::admin::{ShowConsumerLagRequest, ShowTopicRequest, show_topic_response};
use ledgermq_client::{Client, PullOptions, Queue};
use tokio::time::sleep;

use super::{HOLD, Operator};
use crate::mixed::context::{Context, Topic};
use crate::mixed::readers::{LATE_ROLE, REJECTING_GROUP, lease_groups};
use crate::operate::site::Site;

const SHORT_RETENTION: Duration = Duration::from_secs(2);
const SKIPPED_MAX: usize = 3;
const CENSUS_POLL: Duration = Duration::from_millis(50);

/// A copy of a message.
#[derive(Clone)]
pub struct Stored {
    number: usize,
    queue: Queue,
    offset: u64,
}

impl Stored {
    /// As `--queue` takes it.
    fn place(&self) -> String {
        format!("{}:{}", self.queue.broker, self.queue.id)
    }
}

/// The messages that have a copy for which `is_named` holds, and those that have another.
fn divide(stored: &[Stored], is_named: impl Fn(&Stored) -> bool) -> [BTreeSet<usize>; 2] {
    [true, false].map(|side| stored.iter().filter(|it| is_named(it) == side).map(|it| it.number).collect())
}

async fn queues(client: &Client, topic: Topic) -> anyhow::Result<Vec<show_topic_response::Queue>> {
    Ok(client.admin().show_topic(ShowTopicRequest { name: topic.name().to_owned() }).await?.queues)
}

/// Reads each queue to its end, or to an open Kafka transaction.
async fn census(context: &Context, client: &Client, topic: Topic) -> anyhow::Result<Vec<Stored>> {
    let consumer = client.pull_consumer(PullOptions::new("census").await_duration(CENSUS_POLL));
    let mut stored = Vec::new();
    for of in queues(client, topic).await? {
        let queue = Queue { topic: topic.name().to_owned(), broker: of.group, id: of.id };
        let mut offset = of.min_offset;
        while offset < of.max_offset {
            let pulled = consumer.pull(&queue, offset, 32).await?;
            for message in pulled.messages {
                let number = context.accounts.lock().identify(&message.body, &message.keys.join(" "));
                let (queue, offset) = (queue.clone(), u64::try_from(message.queue_offset)?);
                stored.extend(number.map(|number| Stored { number, queue, offset }));
            }
            if std::mem::replace(&mut offset, pulled.next_offset) >= pulled.next_offset {
                break;
            }
        }
    }
    consumer.close().await;
    Ok(stored)
}

impl Operator {
    async fn census(&mut self, topic: Topic) -> anyhow::Result<Vec<Stored>> {
        let (context, client) = (Arc::clone(&self.context), self.connect().await?);
        self.site.until("a census of a topic", async |_| census(&context, &client, topic).await).await
    }

    /// A command that began then, and has just ended, may have ended whatever was in the topic's queues.
    pub(super) fn end_of_backlog(&self, reason: Reason, topic: Topic, began: Duration) -> Change {
        let queued = self.context.accounts.lock().possibly_queued(topic.name(), self.context.now());
        Change { began, messages: Some(queued), ..self.since(Duration::ZERO, Effect::Ends(reason), topic) }
    }

    /// Records the ending, and that the messages `gone` must not be delivered after it.
    fn record_gone(&self, ending: Change, effect: Effect, gone: BTreeSet<usize>) {
        let period = self.until_now(ending.began);
        self.record(Change { effect, period, messages: Some(gone), ..ending.clone() });
        self.record(ending);
    }

    pub(super) async fn recreate(&mut self, topic: Topic) -> anyhow::Result<()> {
        let context = Arc::clone(&self.context);
        let mut deletions = context.deletions.write().await;
        *deletions += 1;
        context.topics_with_gaps.lock().push(topic);
        let began = context.now();
        self.admin(&format!("topic delete {}", topic.name())).await?;
        self.create(topic).await?;
        self.apply_settings(topic).await?;
        self.record(self.since(began, Effect::Removes, topic));
        self.record(Change {
            began,
            ..self.since(Duration::ZERO, Effect::Ends(Reason::TopicDeleted), topic)
        });
        Ok(())
    }

    pub(super) async fn reset(&mut self, topic: Topic) -> anyhow::Result<()> {
        let (group, to) =
            (self.choose(&lease_groups(&self.context, topic)), self.choose(&["beginning", "end"]));
        let began = self.context.now();
        self.admin(&format!("group reset {group} {} --to {to}", topic.name())).await?;
        let subscribers = Clients::Only(group);
        if to == "end" {
            // What nobody has got yet may be behind an open Kafka transaction, and so behind the end.
            let gone = self.context.accounts.lock().delivered(topic.name(), began);
            let skipped = self.end_of_backlog(Reason::SkippedByReset, topic, began);
            self.record_gone(Change { subscribers, ..skipped }, Effect::Skips, gone);
        } else {
            self.record(Change { subscribers, ..self.since(began, Effect::Rewinds, topic) });
        }
        Ok(())
    }

    pub(super) async fn skip(&mut self, topic: Topic) -> anyhow::Result<()> {
        let (group, name) = (self.choose(&lease_groups(&self.context, topic)), topic.name());
        self.pause_readers().await?;
        let (client, stored) = (self.connect().await?, self.census(topic).await?);
        let lag = async |topic: &str| {
            let request = ShowConsumerLagRequest { consumer_group: group.clone(), topic: topic.to_owned() };
            client.admin().show_consumer_lag(request).await
        };
        // The group has no position in a topic that was just created again.
        let has_position = lag("").await?.topics.iter().any(|of| of.topic == name);
        let backlogs = lag(name).await?.queues.into_iter().map(|of| {
            let is_next = |it: &&Stored| {
                (&it.queue.broker, it.queue.id) == (&of.group, of.queue) && it.offset >= of.offset
            };
            (of.offset, Vec::from_iter(stored.iter().filter(is_next).take(SKIPPED_MAX)))
        });
        if let Some((first, backlog)) = backlogs.into_iter().find(|(_, it)| has_position && !it.is_empty()) {
            let (last, began) = (self.choose(&backlog), self.context.now());
            self.admin(&format!(
                "group skip {group} {name} --queue {} --through {}",
                last.place(),
                last.offset
            ))
            .await?;
            let [named, spared] =
                divide(&stored, |it| it.queue == last.queue && (first..=last.offset).contains(&it.offset));
            let (gone, skipped) = (&named - &spared, self.end_of_backlog(Reason::Skipped, topic, began));
            let skipped = Change { subscribers: Clients::Only(group), messages: Some(named), ..skipped };
            self.record_gone(skipped, Effect::Skips, gone);
        }
        self.context.readers_pause.send_replace(false);
        Ok(())
    }

    /// An MQTT session must get its messages, or be told of the gap.
    pub(super) async fn purge(&mut self, topic: Topic) -> anyhow::Result<()> {
        self.context.topics_with_gaps.lock().push(topic);
        self.pause_readers().await?;
        self.admin(&format!("message search {} a-text-that-no-body-has", topic.name())).await?;
        let stored = if self.dice.below(2) == 0 { self.census(topic).await? } else { Vec::new() };
        let place = (!stored.is_empty()).then(|| self.choose(&stored).place());
        let mut command = vec!["topic", "purge", topic.name()];
        command.extend(place.iter().flat_map(|place| ["--queue", place]));
        let began = self.context.now();
        self.admin_with_kill(&command).await?;
        let mut purged = self.end_of_backlog(Reason::Purged, topic, began);
        let gone = match &place {
            Some(place) => {
                let [named, spared] = divide(&stored, |it| it.place() == *place);
                purged.messages = purged.messages.map(|queued| &queued - &(&spared - &named));
                &named - &spared
            }
            None => self.context.accounts.lock().certainly_queued(topic.name(), began),
        };
        self.record_gone(purged, Effect::Removes, gone);
        self.context.purged_topics.lock().push(topic);
        self.context.readers_pause.send_replace(false);
        Ok(())
    }

    /// Shortens the retention until everything that the topic had has expired.
    pub(super) async fn expire(&mut self, topic: Topic) -> anyhow::Result<()> {
        self.context.topics_with_gaps.lock().push(topic);
        let (client, began) = (self.connect().await?, self.context.now());
        let before = self.site.until("the queues of a topic", async |_| queues(&client, topic).await).await?;
        self.admin(&format!("topic set {} retention.ms={}", topic.name(), SHORT_RETENTION.as_millis()))
            .await?;
        self.wait(HOLD).await?;
        let has_expired = async |_: &mut Site| {
            for now in queues(&client, topic).await? {
                let then = before.iter().find(|then| (&then.group, then.id) == (&now.group, now.id));
                let (start, end) = (now.min_offset, then.map_or(0, |then| then.max_offset));
                ensure!(start >= end, "queue {}:{} starts at {start}, not at {end}", now.group, now.id);
            }
            Ok(())
        };
        self.site.until("messages to expire", has_expired).await?;
        self.set_usual_retention(topic).await?;
        let mut expired = self.end_of_backlog(Reason::Expired, topic, began);
        expired.period.end -= SHORT_RETENTION;
        let gone = {
            let accounts = self.context.accounts.lock();
            expired.messages = Some(accounts.possibly_queued(topic.name(), expired.period.end));
            accounts.certainly_queued(topic.name(), began)
        };
        self.record_gone(expired, Effect::Removes, gone);
        Ok(())
    }

    /// The command fails for the dead letters of a deleted topic. All others stay owed in the accounts.
    pub(super) async fn redrive(&mut self) -> anyhow::Result<()> {
        let (began, was_deleted) = (self.context.now(), *self.context.deletions.read().await > 0);
        let (shell, endpoint) = (self.site.shell.clone(), self.site.access_points()?);
        let command = format!("admin dlq redrive {REJECTING_GROUP} --rate 2000");
        self.context.log("", command.as_str());
        let arguments = Vec::from_iter(command.split(' ').chain(["--yes", "--endpoint", endpoint.as_str()]));
        let redriven = self
            .site
            .until("a redrive", async |site| match site.supervised(shell.run(&arguments)).await? {
                Err(error) if was_deleted && error.to_string().contains("its topic was deleted") => Ok(()),
                outcome => outcome,
            })
            .await;
        self.record(self.since(began, Effect::Redrives, Topic::Events));
        redriven
    }

    /// Dead letters hold up a removal. The future never ends; a command that keeps failing shows as a removal that
    /// does not end.
    pub(super) fn keep_redriving(&self) -> anyhow::Result<impl Future<Output = ()> + use<>> {
        let (context, shell) = (Arc::clone(&self.context), self.site.shell.clone());
        let endpoint = self.site.access_points()?;
        Ok(async move {
            loop {
                // The command may be cut short, so its period is recorded beforehand.
                let period = context.now()..context.now() + 2 * HOLD;
                context.accounts.lock().change(Change::new(Effect::Redrives, None, period));
                let command = ["admin", "dlq", "redrive", REJECTING_GROUP, "--yes", "--endpoint", &endpoint];
                drop(shell.run(&command).await);
                sleep(HOLD / 2).await;
            }
        })
    }

    /// The topics that can be in a broker group that is removed.
    pub(super) fn movable_topics(&self) -> Vec<Topic> {
        let topics = self.context.topics().into_iter();
        topics
            .filter(|topic| {
                !matches!(topic, Topic::Table | Topic::Sessions) && !self.context.kafka_reads(*topic)
            })
            .collect()
    }

    pub(super) async fn census_of_movable_topics(&mut self) -> anyhow::Result<Vec<Stored>> {
        let mut stored = Vec::new();
        for topic in self.movable_topics() {
            stored.extend(self.census(topic).await?);
        }
        Ok(stored)
    }

    /// The consumed messages of a removed broker group cannot be replayed, so new readers do not get them.
    pub(super) async fn record_removal(
        &mut self,
        group: &str,
        began: Duration,
        mut stored: Vec<Stored>,
    ) -> anyhow::Result<()> {
        let topics = self.movable_topics().into_iter();
        let endings =
            Vec::from_iter(topics.map(|topic| self.end_of_backlog(Reason::GroupRemoved, topic, began)));
        stored.extend(self.census_of_movable_topics().await?);
        let [named, spared] = divide(&stored, |it| it.queue.broker == group);
        for ending in endings {
            let messages = ending.messages.as_ref().map(|queued| queued - &spared);
            let ending = Change { messages, subscribers: Clients::Containing(LATE_ROLE.into()), ..ending };
            self.record_gone(ending, Effect::Removes, &named - &spared);
        }
        Ok(())
    }
}
