//! Lists the topics of a broker group, which its leader returns in pages.

use ledgermq_common::GroupName;

use super::Metadata;
use crate::policy::users::deny_rules;
use crate::request::{CallContext, GroupRequest, GroupResponse, Refused, TopicDescription, answer_by};

const PAGE_TOPICS: u32 = 1_024;

impl Metadata {
    /// The first `max` topics by name after `after` that no Deny rule hides from the principal. There are fewer
    /// only at the end of the list.
    pub async fn list_topics(
        &self,
        context: &CallContext,
        group: &GroupName,
        after: &str,
        max: usize,
    ) -> Result<Vec<TopicDescription>, Refused> {
        let (mut listed, mut cursor) = (Vec::new(), Some(after.to_owned()));
        while let Some(after) = cursor.take().filter(|_| listed.len() < max) {
            let request = GroupRequest::ListTopics { after: after.clone(), max: PAGE_TOPICS };
            // Not `Router::call`: the cursor must be taken before Deny rules shorten the page.
            let mut page =
                match self.router.caller().call(group, context, &request, answer_by(context)).await? {
                    GroupResponse::Topics(page) => page,
                    other => return Err(other.into_error(group)),
                };
            // A leader of an older release returns all topics, unsorted.
            page.retain(|topic| topic.name.as_str() > after.as_str());
            page.sort_unstable_by(|one, other| one.name.as_str().cmp(other.name.as_str()));
            cursor =
                page.last().filter(|_| page.len() == PAGE_TOPICS as usize).map(|last| last.name.to_string());
            deny_rules::filter_topics(self.router.guard(), context, &mut page);
            listed.extend(page);
        }
        listed.truncate(max);
        Ok(listed)
    }
}
