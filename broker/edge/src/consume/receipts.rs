//! Acknowledgements and changes of invisible times: the receipt handle names the group that knows the
//! delivery, so the entries of one request may go to several groups.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ledgermq_common::{ConsumerGroupName, GroupId, GroupName, ReceiptHandle, TopicName};

use super::Consumer;
use crate::request::validate::Invalid;
use crate::request::{
    Ack, AckEntry, CallContext, CallFailed, ChangeInvisible, GroupRequest, GroupResponse, Refused,
};

/// An entry of an acknowledgement, and what became of it.
pub type Acked = (AckEntry, Result<(), Refused>);

impl Consumer {
    /// In the order of `entries`.
    pub async fn ack(
        &self,
        context: &CallContext,
        topic: &TopicName,
        consumer_group: &ConsumerGroupName,
        entries: Vec<AckEntry>,
    ) -> Vec<Acked> {
        let mut acked: Vec<(usize, Acked)> = Vec::with_capacity(entries.len());
        let mut by_group: BTreeMap<GroupName, (Vec<usize>, Vec<AckEntry>)> = BTreeMap::new();
        for (index, entry) in entries.into_iter().enumerate() {
            match self.group_of_handle(context, entry.handle.group).await {
                Ok(group) => {
                    let (indexes, entries) = by_group.entry(group).or_default();
                    indexes.push(index);
                    entries.push(entry);
                }
                Err(refused) => acked.push((index, (entry, Err(refused)))),
            }
        }
        let calls = by_group.into_iter().map(|(group, (indexes, entries))| {
            let ack = Ack { topic: topic.clone(), consumer_group: consumer_group.clone(), entries };
            async move { indexes.into_iter().zip(self.ack_in(context, &group, ack).await) }
        });
        acked.extend(join_all(calls).await.into_iter().flatten());
        acked.sort_unstable_by_key(|(index, _)| *index);
        acked.into_iter().map(|(_, acked)| acked).collect()
    }

    async fn ack_in(&self, context: &CallContext, group: &GroupName, ack: Ack) -> Vec<Acked> {
        let count = ack.entries.len();
        let request = GroupRequest::Ack(ack);
        let results = match self.router.call(group, context, &request).await {
            Ok(GroupResponse::Acked(results)) if results.len() == count => Ok(results),
            Ok(GroupResponse::Refused(refused)) => Err(refused),
            Ok(_) => Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
            Err(failed) => Err(failed.into()),
        };
        let GroupRequest::Ack(Ack { entries, .. }) = request else { unreachable!("made above") };
        let results = results.unwrap_or_else(|refused| vec![Err(refused); count]);
        entries.into_iter().zip(results).collect()
    }

    /// Answers the handle that is good from now on.
    pub async fn change_invisible(
        &self,
        context: &CallContext,
        change: ChangeInvisible,
    ) -> Result<ReceiptHandle, Refused> {
        let group = self.group_of_handle(context, change.handle.group).await?;
        match self.router.call(&group, context, &GroupRequest::ChangeInvisible(change)).await? {
            GroupResponse::Renewed(handle) => Ok(handle),
            other => Err(other.into_error(&group)),
        }
    }

    pub(crate) async fn group_of_handle(
        &self,
        context: &CallContext,
        group: GroupId,
    ) -> Result<GroupName, Refused> {
        let cluster = self.router.cluster(context).await?;
        match cluster.group_by_id(group) {
            Some(group) => Ok(group.name.clone()),
            None => Err(Invalid::ReceiptHandleGroup { group: group.get() }.into()),
        }
    }
}
