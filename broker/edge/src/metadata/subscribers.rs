//! The consumer groups of a topic, and their start in a broker group that joins it.
//!
//! A client without an offset in a queue may start at its end. So each consumer group that the topic has at that moment
//! gets an offset, which also makes its lag and its expired messages count there.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use ledgermq_common::subjects::is_share_group;
use ledgermq_common::{ConsumerGroupName, GroupName, QueueId, TopicName, features};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, ShowProgress};

use super::Metadata;
use crate::request::consumption::InitOffsets;
use crate::request::{
    CallContext, Code, GroupRequest, GroupResponse, OffsetQuery, OffsetRequest, OffsetUpdate, Refused,
    wrong_response,
};

const STARTS_AT_ONCE: usize = 64;

impl Metadata {
    /// Starts the consumer groups that read the topic in `former` at the beginning of its queues in `joined`. It moves no
    /// offset that exists, so it may be repeated. The caller has authorized the change of the topic.
    pub(super) async fn start_subscribers(
        &self,
        context: &CallContext,
        topic: &TopicName,
        former: &[GroupName],
        joined: &GroupName,
    ) -> Result<(), Refused> {
        let context = &CallContext::internal(context.remaining());
        for group in [former, std::slice::from_ref(joined)].concat() {
            if !self.router.all_know(context, &group, features::GROUP_COORDINATOR).await? {
                return Ok(());
            }
        }
        let queues = self.ask(context, joined, topic).await?.map_or(0, |topic| topic.queues);
        let Some(last) = queues.checked_sub(1) else { return Ok(()) };
        let mut names = self.subscribers(context, topic, former).await?;
        // A share starts and deletes its own consumer group.
        names.retain(|name| !is_share_group(name));
        let names = Vec::from_iter(names.iter().filter_map(|name| ConsumerGroupName::parse(name).ok()));
        for names in names.chunks(STARTS_AT_ONCE) {
            let starts = Vec::from_iter(
                names.iter().map(|name| self.start_subscriber(context, topic, joined, last, name)),
            );
            try_join_all(starts).await?;
        }
        Ok(())
    }

    /// `last` is the last queue.
    async fn start_subscriber(
        &self,
        context: &CallContext,
        topic: &TopicName,
        joined: &GroupName,
        last: u32,
        name: &ConsumerGroupName,
    ) -> Result<(), Refused> {
        let ask = |queue: u32, query: OffsetQuery| async move {
            let request =
                GroupRequest::Offset(OffsetRequest { topic: topic.clone(), queue: QueueId(queue), query });
            self.router.call_or_require_upgrade(joined, context, &request).await
        };
        let init = InitOffsets { consumer_group: name.clone(), topic: topic.clone(), from_end: false };
        match self.router.call_if_supported(joined, context, &GroupRequest::InitOffsets(init)).await {
            // It was deleted meanwhile.
            Err(refused) if refused.code == Code::ConsumerGroupNotFound => return Ok(()),
            done => done?,
        };
        if matches!(ask(last, OffsetQuery::Committed(name.clone())).await?, GroupResponse::Committed(of) if of.offset.is_some())
        {
            return Ok(());
        }
        // It consumes another topic by offsets there. A commit without a version never lowers an offset.
        for queue in 0..=last {
            let GroupResponse::Offset(offset) = ask(queue, OffsetQuery::Beginning).await? else {
                return Err(wrong_response(joined));
            };
            let update = OffsetUpdate { consumer_group: name.clone(), offset, known: None, version: None };
            ask(queue, OffsetQuery::Update(update)).await?;
        }
        Ok(())
    }

    /// The consumer groups that have an offset, a lease or a subscribed member for the topic in one of the broker groups.
    pub async fn subscribers(
        &self,
        context: &CallContext,
        topic: &TopicName,
        groups: &[GroupName],
    ) -> Result<BTreeSet<String>, Refused> {
        let mut names = BTreeSet::new();
        for group in groups {
            names.extend(self.subscribers_in(context, group, topic.as_str()).await?.into_values().flatten());
        }
        Ok(names)
    }

    /// The same in one broker group, by topic; of all topics if `topic` is empty. For those, a leader below feature
    /// level 5 leaves out the consumer groups that have consumed nothing.
    pub async fn subscribers_in(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &str,
    ) -> Result<std::collections::BTreeMap<String, BTreeSet<String>>, Refused> {
        let (mut names, mut next) =
            (std::collections::BTreeMap::<_, BTreeSet<_>>::new(), Some(String::new()));
        while let Some(after) = next.take() {
            let show = ShowProgress {
                consumer_group: String::new(),
                topic: topic.to_owned(),
                after,
                with_subscribers: true,
            };
            let request =
                GroupRequest::Operation(GroupOperation { operation: Some(Operation::ShowProgress(show)) });
            match self.router.call(group, context, &request).await? {
                GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Progress(page)) }) => {
                    for queue in page.queues {
                        names.entry(queue.topic).or_default().insert(queue.consumer_group);
                    }
                    next = Some(page.next).filter(|next| !next.is_empty());
                }
                other => return Err(other.into_error(group)),
            }
        }
        Ok(names)
    }
}
