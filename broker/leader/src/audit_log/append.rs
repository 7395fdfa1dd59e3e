//! Numbers and links events, and proposes them. One entry is in flight, and the next takes all that have waited.
//!
//! | Event | Result |
//! |---|---|
//! | the audit log changes between composing an entry and applying it | apply rejects the entry, and it is composed again |
//! | an intent or its outcome is sent again | it is stored once |
//! | the outcome of an intent is overdue | it is recorded as unknown; if it arrives later, it is recorded too |
//! | the disk is nearly full | only the changes that may make room are recorded, and so made |

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::QueueId;
use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_common::audit_log::{Chain, Event, Kind, LINE_BYTES_MAX, Outcome};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{BodyEncoding, MessageType};
use ledgermq_common::topic_config::{CLEANUP_POLICY, PERM, RETENTION_MS, Values, perm};
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::home_of;
use ledgermq_edge::request::{Code, NotExecuted, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::command::{AuditHead, encode_append_audit};
use ledgermq_state::{
    ConfigureTopic, CreateConfiguredTopic, MessageProperties, NewMessage, Proposal, Refusal, TopicId,
    TopicResult, TopicSettings, Typed,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{AuditLog, check_available, outbox, read};
use crate::agreement::Limit;
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("audit_log::append");

const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// An entry takes no further request, and no further event of the outbox, once it has so many bytes of them.
const ENTRY_BYTES: usize = 512 * 1024;
/// Events of the outbox, and overdue intents, in one entry.
const UPKEEP_EVENTS_MAX: usize = 256;
const OPEN_INTENTS_MAX: usize = 4_096;

#[derive(Default)]
struct Submission {
    events: Vec<Event>,
    bytes: usize,
    outcome_within_ms: u64,
}

type Reply = oneshot::Sender<Result<u64, Ended>>;

/// The requests that wait for the next entry.
#[derive(Default)]
pub(super) struct Submissions(Mutex<VecDeque<(Submission, Reply)>>);

/// Returns the number of the last event, or 0 if the outbox is all that this cluster can have.
pub(crate) async fn append(
    audit_log: &Arc<AuditLog>,
    request: &wire::AppendAuditEvents,
) -> Result<u64, Ended> {
    if check_available(&audit_log.kernel).is_err() {
        return Ok(0);
    }
    let bad = |why: String| Refused::new(Code::BadRequest, why);
    let bytes: usize = request.events.iter().map(String::len).sum();
    if bytes > LINE_BYTES_MAX {
        return Err(bad(format!("the audit events have {bytes} bytes; the limit is {LINE_BYTES_MAX}")).into());
    }
    let events = request.events.iter().map(|line| Event::parse(line.as_bytes()));
    let events: Vec<Event> =
        events.collect::<Result<_, _>>().map_err(|error| bad(format!("invalid audit event: {error}")))?;
    events.iter().try_for_each(|event| check_room(&audit_log.kernel, event))?;
    submit(audit_log, Submission { events, bytes, outcome_within_ms: request.outcome_within_ms }).await
}

/// The last of the disk is for the changes that may free some of it, and for the outcomes of those that were begun.
fn check_room(kernel: &Kernel, event: &Event) -> Result<(), Refused> {
    let may_free = !event.resource.starts_with("Group:") && !event.action.to_lowercase().contains("create");
    match event.kind {
        Kind::Intent if may_free => Ok(()),
        Kind::Change if event.intent.is_some() => Ok(()),
        Kind::Intent | Kind::Change => kernel.check_room_for_little(),
        _ => kernel.check_room_for_messages(),
    }
}

/// Empties the outbox, and records what is due.
pub(super) async fn settle(audit_log: &Arc<AuditLog>) -> Result<(), Ended> {
    let ((head, outbox), now) = (audit_log.kernel.state.audit_log(1), audit_log.kernel.now());
    let is_overdue =
        head.open.values().any(|(_, due)| *due <= now) && !defects::is_active(Defect::OverdueIntentIgnored);
    if is_overdue || !outbox.is_empty() || is_recovered(&audit_log.kernel, &head) {
        submit(audit_log, Submission::default()).await?;
    }
    Ok(())
}

/// Runs for as long as the home group is open. Without access control, it does not create the topic.
pub(crate) async fn keep_audit_log(weak: Weak<AuditLog>, edge: Edge) {
    loop {
        tokio::time::sleep(UPKEEP_INTERVAL).await;
        let Some(audit_log) = weak.upgrade() else { return };
        let cluster = edge.topology().cluster();
        if cluster.as_deref().and_then(home_of).is_some_and(|home| home.id < audit_log.kernel.id) {
            return;
        }
        if !audit_log.kernel.leads() {
            let leading = audit_log.kernel.until_leading();
            drop(audit_log);
            leading.await;
        } else if check_available(&audit_log.kernel).is_ok()
            && !audit_log.kernel.holds_requests()
            && (edge.guard().is_on() || audit_log.kernel.state.audit_log(0).0.exists())
            && let Err(ended) = settle(&audit_log).await
        {
            tracing::debug!(target: LOG_TARGET, ?ended, "failed to append to the audit log; will retry");
        }
    }
}

async fn submit(audit_log: &Arc<AuditLog>, submission: Submission) -> Result<u64, Ended> {
    let (reply, replied) = oneshot::channel();
    audit_log.submissions.0.lock().push_back((submission, reply));
    let audit_log = Arc::clone(audit_log);
    // In a task, because it serves other callers too.
    tokio::spawn(async move {
        // Changes of users add to the outbox, which would make apply reject the entry.
        let _turn = audit_log.access_control.pause_changes().await;
        let (submissions, replies) = take(&audit_log.submissions);
        if replies.is_empty() {
            return;
        }
        let results = write(&audit_log.kernel, &submissions)
            .await
            .unwrap_or_else(|ended| vec![Err(ended); replies.len()]);
        // A caller may have given up.
        replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(result)));
    });
    replied.await.map_err(|_| NotExecuted::Stopping)?
}

fn take(Submissions(waiting): &Submissions) -> (Vec<Submission>, Vec<Reply>) {
    let (mut waiting, mut taken, mut bytes) = (waiting.lock(), Vec::new(), 0);
    while bytes < ENTRY_BYTES
        && let Some((submission, reply)) = waiting.pop_front()
    {
        // A caller that has given up sends its report again, or makes no change.
        if !reply.is_closed() || submission.events.iter().any(|event| event.intent.is_some()) {
            bytes += submission.bytes;
            taken.push((submission, reply));
        }
    }
    taken.into_iter().unzip()
}

async fn write(kernel: &Arc<Kernel>, submissions: &[Submission]) -> Result<Vec<Result<u64, Ended>>, Ended> {
    let topic = prepare_topic(kernel).await?;
    loop {
        let (head, outbox) = kernel.state.audit_log(UPKEEP_EVENTS_MAX);
        let mut entry = Entry::after(kernel, topic, head, outbox.first().map(|(number, _)| *number));
        for (number, audited) in &outbox {
            if entry.bytes < ENTRY_BYTES {
                entry.push(outbox::event_of(*number, audited));
            }
        }
        let moved = entry.messages.len();
        let mut results = None;
        if moved == outbox.len() && moved < UPKEEP_EVENTS_MAX {
            entry.abandon_overdue(kernel).await?;
            let results = results.insert(Vec::new());
            for submission in submissions {
                results.push(entry.add(kernel, submission).await);
            }
        }
        if entry.messages.is_empty() {
            return Ok(results.unwrap_or_default());
        }
        let head = AuditHead { next: entry.chain.next, hash: entry.chain.hash, ..entry.head };
        let command =
            Proposal::AppendAudit(encode_append_audit(entry.now, &head, moved as u64, &entry.messages));
        match (kernel.propose_on_full_disk(command).await?, results) {
            (Ok(()), Some(results)) => return Ok(results),
            (Ok(()) | Err(Refusal::AuditLogChanged), _) => {}
            (Err(refusal), _) => return Err(refusal.into()),
        }
    }
}

/// Creates the topic, or gives it the retention that a majority allows.
async fn prepare_topic(kernel: &Kernel) -> Result<TopicId, Ended> {
    let (limit, day_ms) = (Limit::AuditRetentionDays, 24 * 60 * 60 * 1_000);
    let is_agreed = kernel.may_delete();
    let retention_ms =
        if is_agreed { kernel.limit(limit, day_ms, kernel.settings.audit_retention_ms) } else { 0 };
    let retention = if retention_ms == 0 { RETENTION_MS.to(-1) } else { RETENTION_MS.to(retention_ms) };
    let config = Values::from([PERM.to(perm::READ), CLEANUP_POLICY.to("DELETE"), retention]);
    let command = match kernel.state.topic(AUDIT_TOPIC) {
        Some(topic) => {
            let current = kernel.state.topic_retention(topic.id, 0);
            if !is_agreed || (current.is_own && current.retention_ms == retention_ms) {
                return Ok(topic.id);
            }
            Typed::ConfigureTopic(ConfigureTopic {
                topic: topic.id,
                settings: topic.settings,
                changes: config,
            })
        }
        None => Typed::CreateConfiguredTopic(CreateConfiguredTopic {
            name: AUDIT_TOPIC.to_owned(),
            settings: TopicSettings::normal(1),
            config,
        }),
    };
    let TopicResult { id, .. } = kernel.propose_on_full_disk(command.encode(kernel.now())).await??;
    kernel.topics_changed();
    Ok(id)
}

fn identity(kernel: &Kernel) -> u64 {
    kernel.group.identity().map_or(0, |identity| identity.id)
}

fn is_recovered(kernel: &Kernel, head: &AuditHead) -> bool {
    head.exists() && head.identity != identity(kernel)
}

/// A log entry that is being composed.
struct Entry {
    now: UnixMillis,
    head: AuditHead,
    chain: Chain,
    messages: Vec<NewMessage>,
    bytes: usize,
}

impl Entry {
    fn after(kernel: &Kernel, topic: TopicId, mut head: AuditHead, first_in_outbox: Option<u64>) -> Self {
        if !head.exists() {
            let first = first_in_outbox.unwrap_or(1);
            let first_offset = kernel.state.queue_bounds(topic, QueueId(0)).map_or(0, |bounds| bounds.end);
            head = AuditHead { topic, first, first_offset, next: first, identity: identity(kernel), ..head };
        }
        let chain = Chain { first: head.first, next: head.next, hash: head.hash.clone() };
        Self { now: kernel.now(), head, chain, messages: Vec::new(), bytes: 0 }
    }

    /// Returns the number of the event.
    fn push(&mut self, mut event: Event) -> u64 {
        if event.at_ms == 0 {
            event.at_ms = self.now.get();
        }
        let (number, born_at, tag) = (self.chain.next, UnixMillis(event.at_ms), event.kind.name().to_owned());
        let line = self.chain.append(event);
        self.bytes += line.len();
        self.messages.push(NewMessage {
            queue: QueueId(0),
            id: self.chain.hash[..32].to_ascii_uppercase(),
            message_type: MessageType::Normal,
            body_encoding: BodyEncoding::Identity,
            born_at,
            properties: MessageProperties { tag: Some(tag), ..MessageProperties::default() },
            body: line.into(),
        });
        number
    }

    /// Records a restore or recovery, and then the intents whose outcomes are overdue.
    async fn abandon_overdue(&mut self, kernel: &Arc<Kernel>) -> Result<(), Ended> {
        if let Some(identity) = kernel.group.identity().filter(|_| is_recovered(kernel, &self.head)) {
            let action = if identity.recoveries == 0 { "restore" } else { "recover" };
            let parameters = fields(json!({ "group": kernel.name.as_str() }));
            self.push(Event::new(Kind::Recovery, AuditEvent::new(action, "Cluster:*", parameters)));
            self.head.identity = identity.id;
        }
        let overdue = self.head.open.iter().filter(|(_, (_, due))| *due <= self.now);
        for number in Vec::from_iter(overdue.map(|(number, _)| *number).take(UPKEEP_EVENTS_MAX)) {
            // The outcome names its intent, so an unreadable one must not stop the log. The read reports it.
            let intent = read::event(kernel, self.head.clone(), number).await?.unwrap_or_default();
            self.push(Event {
                at_ms: 0,
                kind: Kind::Change,
                outcome: Some(Outcome::Unknown),
                reason: "the node that received the request reported no outcome".to_owned(),
                intent: Some(number),
                ..intent
            });
            self.head.open.remove(&number);
            self.head.abandoned = self.head.abandoned.max(number);
        }
        Ok(())
    }

    async fn add(&mut self, kernel: &Arc<Kernel>, submission: &Submission) -> Result<u64, Ended> {
        for event in &submission.events {
            if event.kind == Kind::Intent {
                return self.open(event, submission);
            }
            if !self.close(kernel, event).await? {
                self.push(event.clone());
            }
        }
        Ok(self.chain.next - 1)
    }

    /// Closes the intent of an outcome. Returns whether that outcome is known to be stored already.
    async fn close(&mut self, kernel: &Arc<Kernel>, outcome: &Event) -> Result<bool, Ended> {
        let Some(number) = outcome.intent else { return Ok(false) };
        // After a restore, the number may be another event's.
        match self.head.open.get(&number) {
            Some((id, _)) if Some(*id) == outcome.change_id => {
                self.head.open.remove(&number);
                Ok(false)
            }
            None if number > self.head.abandoned => {
                let intent = read::event(kernel, self.head.clone(), number).await?;
                Ok(intent.is_some_and(|of| of.kind == Kind::Intent && of.change_id == outcome.change_id))
            }
            _ => Ok(false),
        }
    }

    fn open(&mut self, intent: &Event, submission: &Submission) -> Result<u64, Ended> {
        let change_id = intent.change_id.unwrap_or_default();
        if let Some((number, _)) = self.head.open.iter().find(|(_, (id, _))| *id == change_id) {
            return Ok(*number);
        }
        if self.head.open.len() >= OPEN_INTENTS_MAX {
            let why = format!(
                "{OPEN_INTENTS_MAX} administrative changes are in progress, which is the limit; retry"
            );
            return Err(Refused::new(Code::TooManyRequests, why).into());
        }
        let number = self.push(intent.clone());
        let due = self.now.saturating_add_ms(submission.outcome_within_ms);
        self.head.open.insert(number, (change_id, due));
        Ok(number)
    }
}
