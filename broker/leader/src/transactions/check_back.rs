//! The leader's part in asking for the outcome of transactions left open.
//!
//! Nodes that have producers wait here with the topics of theirs ([`wait`]). A task looks at the
//! schedule in the state and gives each due transaction to one waiting node, another one each time;
//! a node that has asked a producer says so, and only that counts as a check, by a log entry
//! ([`count`]). A transaction that was asked about often enough is parked by a log entry.
//!
//! The producer that sent the half is asked first, where this leader stored the half and the producer is
//! still there. One that brings no answer within [`ANSWER_WITHIN`] may have no checker, or be about to end:
//! another one is asked then, up to [`ASKED_PER_CHECK_MAX`] of them, none twice. All that is one check.
//!
//! The log schedules the first check after `connected_timeout_ms` if the producer ends its transactions one-way. When
//! the sender's connection closes, the leader makes that check after the ordinary timeout instead. A new leader, or one
//! that is not told because the sender's node failed, keeps to the later time of the log.
//!
//! In memory, and lost with leadership: who waits, who sent which half, and which transactions are being
//! asked about right now ([`ASKING_LASTS`]). The schedule and the counts are in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hashbrown::HashMap;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::request::GroupResponse;
use ledgermq_edge::request::transactions::{
    AskedTransaction, AwaitTransactionChecks, CHECKS_PER_ANSWER_MAX, ProducerHash, TransactionCheck,
};
use ledgermq_state as state;
use ledgermq_state::{
    CountTransactionChecks, MessageIdHash, OpenTransaction, ParkTransactions, TopicId, TransactionState,
    Typed,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Transactions, transaction};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::long_poll::{self, LongPoll, Wakeup};
use crate::kernel::waiters::PollingFull;

const LOG_TARGET: &str = log_target!("check_back");

const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// A transaction given to a node is not given to another one for so long.
const ASKING_LASTS: Duration = Duration::from_secs(3);
/// A producer that was asked has so long to answer before another one is asked.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A checker that does not know the outcome yet gives no answer either, and not all of them are to be asked
/// for that.
const ASKED_PER_CHECK_MAX: u32 = 3;
/// Senders of open half messages that are remembered, the newest ones.
const SENDERS_MAX: usize = 100_000;
/// Due transactions of one topic looked at in one scan; the rest waits for the next.
const DUE_OF_TOPIC_MAX: usize = 1_024;
/// Bodies of one answer together; a single message may be larger.
const ANSWER_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Nodes that wait for transactions. A cluster has fewer nodes.
const WAITING_MAX: usize = 4_096;

/// Who waits for transactions, and which are being asked about.
#[derive(Debug, Default)]
pub(super) struct CheckBack {
    queue: Mutex<CheckQueue>,
    /// Somebody waits who did not before.
    changed: Notify,
}

#[derive(Debug, Default)]
struct CheckQueue {
    next: u64,
    waiting: BTreeMap<u64, Waiting>,
    asking: HashMap<PhysicalOffset, Instant>,
    /// Of half messages that were stored here.
    senders: BTreeMap<PhysicalOffset, ProducerHash>,
    unanswered: HashMap<PhysicalOffset, Unanswered>,
    /// Half messages whose first check waits while their sender is connected. A subset of `senders`.
    deferred: BTreeMap<(ProducerHash, PhysicalOffset), MessageIdHash>,
    /// Deferred half messages whose sender has disconnected. A subset of `senders`.
    orphaned: BTreeMap<PhysicalOffset, MessageIdHash>,
}

#[derive(Debug)]
struct Waiting {
    topics: BTreeSet<TopicId>,
    senders: BTreeSet<ProducerHash>,
    give: oneshot::Sender<Vec<Question>>,
}

/// A transaction that a producer is to be asked about.
#[derive(Debug, Clone)]
pub(super) struct Question {
    pub open: OpenTransaction,
    /// Which check of the transaction this is, from 1.
    pub number: u32,
    sender: Option<ProducerHash>,
    /// For this check already.
    asked: Vec<ProducerHash>,
}

/// What is known of a check whose answer has not come.
#[derive(Debug)]
struct Unanswered {
    message: MessageIdHash,
    since: Instant,
    questions: u32,
    asked: Vec<ProducerHash>,
}

impl CheckQueue {
    fn forget_sender(&mut self, half: PhysicalOffset) {
        if let Some(sender) = self.senders.remove(&half) {
            self.deferred.remove(&(sender, half));
        }
        self.orphaned.remove(&half);
    }
}

impl Waiting {
    /// Whether one of its producers is sure to be of use.
    fn has_whom_to_ask(&self, question: &Question) -> bool {
        match question.sender.filter(|_| question.asked.is_empty()) {
            Some(sender) => self.senders.contains(&sender),
            None => self.senders.iter().any(|producer| !question.asked.contains(producer)),
        }
    }
}

impl CheckBack {
    /// A place in line for what is due of these topics, for a node at which such producers are. `None`: too
    /// many wait.
    pub(super) fn wait(
        &self,
        topics: BTreeSet<TopicId>,
        senders: BTreeSet<ProducerHash>,
    ) -> Option<Place<'_>> {
        let (give, given) = oneshot::channel();
        let mut queue = self.queue.lock();
        if queue.waiting.len() >= WAITING_MAX {
            return None;
        }
        queue.next += 1;
        let number = queue.next;
        queue.waiting.insert(number, Waiting { topics, senders, give });
        drop(queue);
        self.changed.notify_one();
        Some(Place { check_back: self, number, given, checks: None })
    }

    /// Returns once somebody waits who did not before.
    pub async fn somebody_waits(&self) {
        self.changed.notified().await;
    }

    /// The producer has sent these half messages.
    pub fn sent(&self, halves: impl Iterator<Item = PhysicalOffset>, producer: ProducerHash) {
        let mut queue = self.queue.lock();
        for half in halves {
            // A retry may arrive on another connection.
            queue.forget_sender(half);
            queue.senders.insert(half, producer);
        }
        while let Some((&oldest, _)) =
            queue.senders.first_key_value().filter(|_| queue.senders.len() > SENDERS_MAX)
        {
            queue.forget_sender(oldest);
        }
    }

    /// The first check of a half message that was just [`sent`](Self::sent) waits while its sender is connected.
    pub fn waits_for_sender(&self, half: PhysicalOffset, message: MessageIdHash, sender: ProducerHash) {
        let mut queue = self.queue.lock();
        if queue.senders.get(&half) == Some(&sender) {
            queue.deferred.insert((sender, half), message);
        }
    }

    pub fn sender_disconnected(&self, client_id: &str) {
        let sender = ProducerHash::of(client_id);
        let of_sender = (sender, PhysicalOffset(0))..=(sender, PhysicalOffset(u64::MAX));
        let mut queue = self.queue.lock();
        while let Some((&key, &message)) = queue.deferred.range(of_sender.clone()).next() {
            queue.deferred.remove(&key);
            queue.orphaned.insert(key.1, message);
        }
    }

    /// The transaction has its outcome.
    pub fn ended(&self, transaction: PhysicalOffset) {
        let mut queue = self.queue.lock();
        queue.forget_sender(transaction);
        queue.unanswered.remove(&transaction);
    }

    /// Gives what is due to those who wait, the one that waits longest first.
    pub fn give(&self, due: &[OpenTransaction]) {
        let question = |open: &OpenTransaction| Question {
            open: *open,
            number: open.checks.saturating_add(1),
            sender: None,
            asked: Vec::new(),
        };
        self.hand_out(due.iter().map(question));
    }

    /// Has another producer asked where one brought no answer. `find`: the transaction, while it is open.
    pub fn give_again(&self, find: impl Fn(PhysicalOffset, MessageIdHash) -> Option<OpenTransaction>) {
        let now = Instant::now();
        let mut late = Vec::new();
        self.queue.lock().unanswered.retain(|id, unanswered| {
            if now.duration_since(unanswered.since) < ANSWER_WITHIN {
                return true;
            }
            if unanswered.questions >= ASKED_PER_CHECK_MAX {
                return false;
            }
            unanswered.questions += 1;
            unanswered.since = now;
            late.push((*id, unanswered.message, unanswered.asked.clone()));
            true
        });
        late.sort_unstable_by_key(|(id, ..)| *id);
        let questions = late.into_iter().filter_map(|(id, message, asked)| {
            let Some(open) = find(id, message) else {
                self.ended(id);
                return None;
            };
            Some(Question { open, number: open.checks, sender: None, asked })
        });
        let questions: Vec<Question> = questions.collect();
        self.hand_out(questions.into_iter());
    }

    fn hand_out(&self, questions: impl Iterator<Item = Question>) {
        let now = Instant::now();
        let mut queue = self.queue.lock();
        queue.asking.retain(|_, since| now.duration_since(*since) < ASKING_LASTS);
        let mut given: BTreeMap<u64, (Vec<Question>, u64)> = BTreeMap::new();
        for mut question in questions {
            let open = question.open;
            if queue.asking.contains_key(&open.id) {
                continue;
            }
            question.sender = queue.senders.get(&open.id).copied();
            let bytes = u64::from(open.record_bytes);
            let has_room = |number: u64| {
                given.get(&number).is_none_or(|(chosen, taken)| {
                    chosen.len() < CHECKS_PER_ANSWER_MAX && taken + bytes <= ANSWER_BYTES_MAX
                })
            };
            let candidates = queue
                .waiting
                .iter()
                .filter(|(number, waiting)| waiting.topics.contains(&open.topic) && has_room(**number));
            // Of those with the right producer the one with the least to ask, so that the work is spread.
            let chosen = candidates
                .min_by_key(|(number, waiting)| {
                    let to_ask = given.get(*number).map_or(0, |(chosen, _)| chosen.len());
                    (!waiting.has_whom_to_ask(&question), to_ask, **number)
                })
                .map(|(number, _)| *number);
            let Some(number) = chosen else { continue };
            let (chosen, taken) = given.entry(number).or_default();
            chosen.push(question);
            *taken += bytes;
            queue.asking.insert(open.id, now);
        }
        for (number, (chosen, _)) in given {
            let Some(waiting) = queue.waiting.remove(&number) else { continue };
            if let Err(refused) = waiting.give.send(chosen) {
                // It has just left; others may have them.
                for question in refused {
                    queue.asking.remove(&question.open.id);
                }
            }
        }
    }

    /// They were asked about, and that is in the log.
    pub fn asked(&self, transactions: impl Iterator<Item = PhysicalOffset>) {
        let mut queue = self.queue.lock();
        for transaction in transactions {
            queue.asking.remove(&transaction);
        }
    }

    /// A producer was asked, for a check that counts from now on or did so before.
    fn waits_for_answer(&self, asked: &AskedTransaction, is_new_check: bool) {
        let mut queue = self.queue.lock();
        let unanswered = Unanswered {
            message: MessageIdHash(asked.id.message_id_hash),
            since: Instant::now(),
            questions: 1,
            asked: asked.producer.into_iter().collect(),
        };
        match queue.unanswered.get_mut(&asked.id.half) {
            Some(before) if !is_new_check => {
                before.since = unanswered.since;
                before.asked.extend(asked.producer);
            }
            _ => drop(queue.unanswered.insert(asked.id.half, unanswered)),
        }
    }

    /// Leadership came or went: what was being asked about is another leader's.
    pub fn forget_all(&self) {
        let mut queue = self.queue.lock();
        queue.asking.clear();
        queue.unanswered.clear();
        queue.senders.clear();
        queue.deferred.clear();
        queue.orphaned.clear();
    }
}

/// Left when the call ends, however it ends.
pub(super) struct Place<'a> {
    check_back: &'a CheckBack,
    number: u64,
    given: oneshot::Receiver<Vec<Question>>,
    /// Set by the wake-up.
    checks: Option<Vec<Question>>,
}

impl Wakeup for Place<'_> {
    fn arm(&mut self) {}

    async fn woken(&mut self) {
        self.checks = Some((&mut self.given).await.unwrap_or_default());
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.check_back.queue.lock().waiting.remove(&self.number);
    }
}

/// AwaitTransactionChecks: answered when something is due, or with nothing at the end of the poll.
pub(crate) async fn wait(
    transactions: &Transactions,
    wait: &AwaitTransactionChecks,
) -> Result<GroupResponse, Ended> {
    let named = wait.topics.iter().filter_map(|name| transactions.kernel.state.topic(name.as_str()));
    let with_transactions = named.filter(|topic| topic.takes(state::MessageType::Transaction));
    let topics: BTreeSet<TopicId> = with_transactions.map(|topic| topic.id).collect();
    let senders = wait.senders.iter().copied().collect();
    let place = transactions.check_back.wait(topics, senders).ok_or(PollingFull)?;
    let mut poll = LongPoll::new(&transactions.kernel, long_poll::end_before(wait.poll_until), place);
    while poll.next().await? && poll.wakeup.checks.is_none() {}
    let checks = poll.wakeup.checks.take().into_iter().flatten();
    Ok(GroupResponse::TransactionChecks(
        checks.filter_map(|question| check(&transactions.kernel, question)).collect(),
    ))
}

fn check(kernel: &Kernel, question: Question) -> Option<TransactionCheck> {
    let Question { open, number, sender, asked } = question;
    let topic = kernel.state.topic_by_id(open.topic)?;
    Some(TransactionCheck {
        id: transaction::id_of(kernel, &open),
        topic: ledgermq_common::TopicName::parse(&topic.name).ok()?,
        number,
        // No producer is asked about an unreadable half message; the transaction stays open.
        message: transaction::message(kernel, &open).ok()??,
        sender,
        asked,
    })
}

fn find_open(kernel: &Kernel, id: PhysicalOffset, message: MessageIdHash) -> Option<OpenTransaction> {
    match kernel.state.transaction(id, message) {
        Some(TransactionState::Open(open)) => Some(open),
        _ => None,
    }
}

/// TransactionsAsked: the checks count, and the next ones are an interval away. One for which a second
/// producer was asked counts already.
pub(crate) async fn count(
    transactions: &Transactions,
    asked: &[AskedTransaction],
) -> Result<GroupResponse, Ended> {
    let is_counted = |asked: &&AskedTransaction| {
        let open = find_open(&transactions.kernel, asked.id.half, MessageIdHash(asked.id.message_id_hash));
        open.is_some_and(|open| open.checks >= asked.number)
    };
    let ours = asked.iter().filter(|asked| asked.id.group == transactions.kernel.id);
    let (counted, new): (Vec<&AskedTransaction>, Vec<_>) = ours.partition(is_counted);
    transactions.check_back.asked(counted.iter().map(|asked| asked.id.half));
    counted.into_iter().for_each(|asked| transactions.check_back.waits_for_answer(asked, false));
    if new.is_empty() {
        return Ok(GroupResponse::Done);
    }
    let checks: Vec<state::TransactionCheck> = new
        .iter()
        .map(|asked| state::TransactionCheck { transaction: asked.id.half, number: asked.number })
        .collect();
    let command = CountTransactionChecks {
        next_check_ms: transactions.kernel.settings.transactions.check_interval_ms,
        checks: checks.clone(),
    };
    let command = Typed::CountTransactionChecks(command).encode(transactions.kernel.now());
    transactions.kernel.propose(command).await??;
    transactions.check_back.asked(checks.iter().map(|check| check.transaction));
    new.into_iter().for_each(|asked| transactions.check_back.waits_for_answer(asked, true));
    Ok(GroupResponse::Done)
}

/// Looks at the schedule for as long as the group lives, and works while this node leads.
pub(crate) async fn check_transactions(transactions: Weak<Transactions>) {
    let Some(check_back) = transactions.upgrade().map(|transactions| Arc::clone(&transactions.check_back))
    else {
        return;
    };
    let mut scan = tokio::time::interval(SCAN_INTERVAL);
    scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut led = false;
    loop {
        tokio::select! {
            _ = scan.tick() => {}
            () = check_back.somebody_waits() => {}
        }
        let Some(transactions) = transactions.upgrade() else { return };
        let leads = transactions.kernel.leads();
        if leads != led {
            check_back.forget_all();
            led = leads;
        }
        if leads {
            look(&transactions).await;
        } else {
            let leading = transactions.kernel.until_leading();
            drop(transactions);
            leading.await;
        }
    }
}

/// Half messages of disconnected senders whose ordinary timeout is over, and whose time in the log is not.
fn due_orphans(transactions: &Transactions, now: UnixMillis) -> Vec<OpenTransaction> {
    let queue = &transactions.check_back.queue;
    let oldest: Vec<_> =
        queue.lock().orphaned.iter().take(DUE_OF_TOPIC_MAX).map(|(&id, &of)| (id, of)).collect();
    let mut due = Vec::new();
    for (id, message) in oldest {
        match find_open(&transactions.kernel, id, message)
            .filter(|open| open.checks == 0 && open.next_check_at > now)
        {
            Some(open)
                if now.saturating_ms_since(open.halved_at)
                    < transactions.kernel.settings.transactions.timeout_ms =>
            {
                break;
            }
            Some(open) => due.push(open),
            None => {
                queue.lock().orphaned.remove(&id);
            }
        }
    }
    due
}

async fn look(transactions: &Transactions) {
    let is_pending = |open: &OpenTransaction| open.parked_at.is_none();
    transactions
        .check_back
        .give_again(|id, message| find_open(&transactions.kernel, id, message).filter(is_pending));
    let now = transactions.kernel.now();
    let mut due = transactions.kernel.state.due_transactions(now, DUE_OF_TOPIC_MAX);
    due.extend(due_orphans(transactions, now));
    if due.is_empty() {
        return;
    }
    let checks_max = transactions.kernel.settings.transactions.checks_max;
    let (over, due): (Vec<_>, Vec<_>) = due.into_iter().partition(|open| open.checks >= checks_max);
    transactions.check_back.give(&due);
    if !over.is_empty() {
        let exhausted = over
            .iter()
            .map(|open| state::TransactionCheck { transaction: open.id, number: open.checks })
            .collect();
        let command = Typed::ParkTransactions(ParkTransactions { transactions: exhausted })
            .encode(transactions.kernel.now());
        match transactions.kernel.propose(command).await {
            Ok(_) => tracing::warn!(
                target: LOG_TARGET,
                group = %transactions.kernel.name(), transactions = over.len(), checks = checks_max,
                "parked open transactions that have used all their checks; an operator must resolve them"
            ),
            Err(ended) => {
                tracing::debug!(
                    target: LOG_TARGET, group = %transactions.kernel.name(), ?ended,
                    "failed to park transactions; the next leader will retry"
                )
            }
        }
    }
}
