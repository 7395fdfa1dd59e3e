//! Requests about the consumption of one consumer group in one broker group: retries, first offsets and options.

use std::collections::BTreeMap;

use ledgermq_common::group_options::GroupOptions;
use ledgermq_common::{GroupName, ReceiptHandle};

use super::Consumer;
use crate::request::consumption::{FindDelivery, InitOffsets, ListGroupOptions, SendBack, SetGroupOptions};
use crate::request::{CallContext, GroupRequest, GroupResponse, Refused, wrong_response};

impl Consumer {
    /// Schedules a retry, or moves the message to the dead-letter topic.
    pub async fn send_back(
        &self,
        group: &GroupName,
        context: &CallContext,
        failed: SendBack,
    ) -> Result<(), Refused> {
        self.router.call_or_require_upgrade(group, context, &GroupRequest::SendBack(failed)).await.map(drop)
    }

    pub async fn find_delivery(
        &self,
        group: &GroupName,
        context: &CallContext,
        find: FindDelivery,
    ) -> Result<ReceiptHandle, Refused> {
        match self.router.call_or_require_upgrade(group, context, &GroupRequest::FindDelivery(find)).await? {
            GroupResponse::Delivery(handle) => Ok(handle),
            _ => Err(wrong_response(group)),
        }
    }

    /// A leader of an older release ignores this, and starts every group at the first message.
    pub async fn init_offsets(
        &self,
        group: &GroupName,
        context: &CallContext,
        init: InitOffsets,
    ) -> Result<(), Refused> {
        self.router.call_if_supported(group, context, &GroupRequest::InitOffsets(init)).await.map(drop)
    }

    /// A leader of an older release has only the default options, so setting these succeeds there too.
    pub async fn set_group_options(
        &self,
        group: &GroupName,
        context: &CallContext,
        set: SetGroupOptions,
    ) -> Result<(), Refused> {
        let is_default = set.options == GroupOptions::default();
        let request = GroupRequest::SetGroupOptions(set);
        if is_default {
            self.router.call_if_supported(group, context, &request).await.map(drop)
        } else {
            self.router.call_or_require_upgrade(group, context, &request).await.map(drop)
        }
    }

    /// Returns the options of one consumer group or, for an empty name, of all that have other than the default.
    pub async fn group_options(
        &self,
        group: &GroupName,
        context: &CallContext,
        consumer_group: &str,
    ) -> Result<BTreeMap<String, GroupOptions>, Refused> {
        let (mut all, mut next) = (BTreeMap::new(), Some(0));
        while let Some(from) = next.take() {
            let list = ListGroupOptions { consumer_group: consumer_group.to_owned(), from };
            match self.router.call_if_supported(group, context, &GroupRequest::ListGroupOptions(list)).await?
            {
                Some(GroupResponse::GroupOptions(page)) => {
                    all.extend(page.groups);
                    next = page.next;
                }
                Some(_) => return Err(wrong_response(group)),
                None => {}
            }
        }
        Ok(all)
    }
}
