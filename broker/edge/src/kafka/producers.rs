//! Producer ids and the transactions of producers of record batches (ADR 0075).
//!
//! The home group coordinates every transaction. The node that took the client's request performs the steps in the
//! other broker groups, the *participants*, and responds after the last one. Every step may be repeated.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a leader changes during a step | the step is held and repeated |
//! | this node fails before a participant has opened the transaction | the client retries |
//! | this node fails after the decision | the client's retry or the home's leader writes the markers |
//! | a participant has no leader | the transaction stays decided, and its producer cannot begin another |

use futures_util::future::join_all;
use ledgermq_common::{GroupName, QueueId, TopicName, features};
use ledgermq_proto::admin::GroupRefusal;
pub use ledgermq_proto::forward::producer_reply::Reply as ProducerReply;
pub use ledgermq_proto::forward::producer_request::Request as ProducerRequest;
pub use ledgermq_proto::forward::transactional_id::Status as TransactionStatus;
pub use ledgermq_proto::forward::{
    ActiveProducer, AddTransactionOffsets, DecideTransaction, DecidedTransaction, ExtendTransaction,
    InitProducer, ListProducers, ProducerEpoch, ProducerRejection, TransactionPartitions, TransactionalId,
    WriteMarkers,
};

use super::Kafka;
use crate::request::{CallContext, Code, GroupRequest, GroupResponse, Refused, wrong_response};

pub const TRANSACTIONAL_ID_BYTES_MAX: usize = 1_024;
/// Stream processors keep a transaction open from one checkpoint to the next, and ask for an hour.
pub const TRANSACTION_TIMEOUT_MS_MAX: u32 = 60 * 60 * 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProducerError {
    /// The coordinator changed nothing.
    Rejected(ProducerRejection),
    /// The consumer group does not accept offsets from this member.
    Group(GroupRefusal),
    /// The request may have taken effect if the code is a transient one. A retry is safe.
    Failed(Refused),
}

impl From<Refused> for ProducerError {
    fn from(refused: Refused) -> Self {
        Self::Failed(refused)
    }
}

impl Kafka {
    /// Returns a new producer id, or the next epoch of a transactional id once its last transaction has ended.
    pub async fn init_producer(
        &self,
        context: &CallContext,
        init: InitProducer,
    ) -> Result<ProducerEpoch, ProducerError> {
        self.next_epoch(context, ProducerRequest::Init(init)).await
    }

    /// As [`Self::decide_transaction`], and returns the epoch of the producer's next transaction.
    pub async fn end_epoch(
        &self,
        context: &CallContext,
        decide: DecideTransaction,
    ) -> Result<ProducerEpoch, ProducerError> {
        self.next_epoch(context, ProducerRequest::EndEpoch(decide)).await
    }

    async fn next_epoch(
        &self,
        context: &CallContext,
        request: ProducerRequest,
    ) -> Result<ProducerEpoch, ProducerError> {
        let home = self.router.home_group(context).await?;
        let reply = self.ask_home(context, &home, request).await?;
        let Some(ProducerReply::Initialized(initialized)) = reply else {
            return Err(wrong_response(&home).into());
        };
        if let Some(previous) = &initialized.previous {
            self.finish_transaction(context, &home, previous).await?;
        }
        Ok(initialized.producer.ok_or_else(|| wrong_response(&home))?)
    }

    /// Returns the serial number of the transaction once its producer may write to the participants.
    pub async fn extend_transaction(
        &self,
        context: &CallContext,
        extend: ExtendTransaction,
    ) -> Result<u64, ProducerError> {
        let home = self.router.home_group(context).await?;
        for participant in &extend.participants {
            self.check_participant(context, &broker_group(participant)?).await?;
        }
        loop {
            match self.ask_home(context, &home, ProducerRequest::Extend(extend.clone())).await? {
                Some(ProducerReply::Extended(open)) => {
                    let serial = open.serial;
                    self.tell_participants(context, &extend.participants, ProducerRequest::Open(open))
                        .await?;
                    return Ok(serial);
                }
                Some(ProducerReply::Decided(previous)) => {
                    self.finish_transaction(context, &home, &previous).await?;
                }
                _ => return Err(wrong_response(&home).into()),
            }
        }
    }

    /// Returns the serial number of the current transaction, or 0. An outdated one causes `Superseded` later.
    pub async fn transaction_serial(
        &self,
        context: &CallContext,
        transactional_id: &str,
    ) -> Result<u64, ProducerError> {
        let home = self.router.home_group(context).await?;
        match self.ask_home(context, &home, ProducerRequest::FindSerial(transactional_id.to_owned())).await? {
            Some(ProducerReply::Serial(serial)) => Ok(serial),
            _ => Err(wrong_response(&home).into()),
        }
    }

    pub async fn add_transaction_offsets(
        &self,
        context: &CallContext,
        add: AddTransactionOffsets,
    ) -> Result<(), ProducerError> {
        let home = self.router.home_group(context).await?;
        match self.ask_home(context, &home, ProducerRequest::AddOffsets(add)).await? {
            None => Ok(()),
            Some(_) => Err(wrong_response(&home).into()),
        }
    }

    /// Returns once the outcome is visible in every participant and the transaction's offsets are committed.
    pub async fn decide_transaction(
        &self,
        context: &CallContext,
        decide: DecideTransaction,
    ) -> Result<(), ProducerError> {
        let home = self.router.home_group(context).await?;
        match self.ask_home(context, &home, ProducerRequest::Decide(decide)).await? {
            None => Ok(()),
            Some(ProducerReply::Decided(decided)) => {
                Ok(self.finish_transaction(context, &home, &decided).await?)
            }
            Some(_) => Err(wrong_response(&home).into()),
        }
    }

    pub async fn describe_transactional_id(
        &self,
        context: &CallContext,
        name: &str,
    ) -> Result<Option<TransactionalId>, Refused> {
        let home = self.router.home_group(context).await?;
        match self.call_producers(context, &home, ProducerRequest::Describe(name.to_owned())).await? {
            Some(ProducerReply::TransactionalIds(found)) => Ok(found.ids.into_iter().next()),
            _ => Err(wrong_response(&home)),
        }
    }

    /// Returns the transactional ids that `is_wanted` selects, by name. The caller authorizes each of them there.
    pub async fn list_transactional_ids(
        &self,
        context: &CallContext,
        is_wanted: impl Fn(&TransactionalId) -> bool + Send,
    ) -> Result<Vec<TransactionalId>, Refused> {
        let home = self.router.home_group(context).await?;
        let (mut after, mut wanted) = (String::new(), Vec::new());
        loop {
            let reply = self.call_producers(context, &home, ProducerRequest::ListAfter(after)).await?;
            let Some(ProducerReply::TransactionalIds(page)) = reply else {
                return Err(wrong_response(&home));
            };
            let next = page.ids.last().filter(|_| page.has_more).map(|last| last.name.clone());
            wanted.extend(page.ids.into_iter().filter(&is_wanted));
            let Some(next) = next else { return Ok(wanted) };
            after = next;
        }
    }

    /// Returns the producers whose sequence numbers a queue remembers.
    pub async fn active_producers(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
        queue: QueueId,
    ) -> Result<Vec<ActiveProducer>, Refused> {
        let list = ListProducers { topic: topic.to_string(), queue: queue.get() };
        match self.call_producers(context, group, ProducerRequest::ListProducers(list)).await? {
            Some(ProducerReply::Producers(active)) => Ok(active.producers),
            _ => Err(wrong_response(group)),
        }
    }

    /// Whether the coordinator has begun this transaction and not completed it.
    pub async fn is_transaction_live(&self, context: &CallContext, serial: u64) -> Result<bool, Refused> {
        let home = self.router.home_group(context).await?;
        match self.call_producers(context, &home, ProducerRequest::IsLive(serial)).await? {
            Some(ProducerReply::IsLive(is_live)) => Ok(is_live),
            _ => Err(wrong_response(&home)),
        }
    }

    /// Performs a step that the coordinator has recorded in each participant. One that fails does not hold up the
    /// others. The node acts in its own name, because the home's leader has authorized the client.
    pub async fn tell_participants(
        &self,
        context: &CallContext,
        participants: &[String],
        step: ProducerRequest,
    ) -> Result<(), Refused> {
        let (context, step) = (&context.by_this_node(), &step);
        let mut steps = Vec::new();
        for participant in participants {
            let group = broker_group(participant)?;
            // Its records are gone, and the transaction must still end.
            if matches!(step, ProducerRequest::WriteMarkers(_)) && self.router.topology().is_removed(&group) {
                continue;
            }
            steps.push(async move {
                self.call_producers(context, &group, step.clone())
                    .await?
                    .map_or(Ok(()), |_| Err(wrong_response(&group)))
            });
        }
        join_all(steps).await.into_iter().collect()
    }

    async fn finish_transaction(
        &self,
        context: &CallContext,
        home: &GroupName,
        decided: &DecidedTransaction,
    ) -> Result<(), Refused> {
        let markers = decided.markers.ok_or_else(|| wrong_response(home))?;
        self.tell_participants(context, &decided.participants, ProducerRequest::WriteMarkers(markers))
            .await?;
        let complete = ProducerRequest::Complete(markers.serial);
        self.call_producers(&context.by_this_node(), home, complete).await.map(drop)
    }

    /// A participant that cannot write markers would keep the transaction from ever completing.
    async fn check_participant(&self, context: &CallContext, group: &GroupName) -> Result<(), Refused> {
        if self.router.all_know(context, group, features::PRODUCERS).await? {
            return Ok(());
        }
        // The level is also unknown while no member responds, so the client retries.
        let why = format!(
            "transactions need feature level {}, which broker group {group} has not reported; once all its nodes \
             run this release, raise the level with `ledgermq admin cluster upgrade`",
            features::PRODUCERS
        );
        Err(Refused::new(Code::HaNotAvailable, why))
    }

    async fn ask_home(
        &self,
        context: &CallContext,
        home: &GroupName,
        request: ProducerRequest,
    ) -> Result<Option<ProducerReply>, ProducerError> {
        match self.call_producers(context, home, request).await? {
            Some(ProducerReply::Rejection(number)) => {
                Err(ProducerError::Rejected(ProducerRejection::try_from(number).unwrap_or_default()))
            }
            Some(ProducerReply::GroupRefusal(number)) => {
                Err(ProducerError::Group(GroupRefusal::try_from(number).map_err(|_| wrong_response(home))?))
            }
            reply => Ok(reply),
        }
    }

    /// Returns `None` for the success of a request that returns nothing.
    async fn call_producers(
        &self,
        context: &CallContext,
        group: &GroupName,
        request: ProducerRequest,
    ) -> Result<Option<ProducerReply>, Refused> {
        match self.router.call_or_require_upgrade(group, context, &GroupRequest::Producer(request)).await? {
            GroupResponse::Producer(reply) => Ok(Some(reply)),
            GroupResponse::Done => Ok(None),
            _ => Err(wrong_response(group)),
        }
    }
}

fn broker_group(name: &str) -> Result<GroupName, Refused> {
    GroupName::parse(name).map_err(|error| Refused::new(Code::BadRequest, format!("participant: {error}")))
}
