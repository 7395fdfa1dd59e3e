//! SyncLiteSubscription.
//!
//! The Python SDK's way of adding a lite topic is understood as it was meant, see [`put_together`].

use ledgermq_edge::request::wire::protobuf::{lite_action, lite_start, ok};
use ledgermq_edge::request::{CallContext, Code, LiteAction, LiteStart, Refused, SyncLite};
use ledgermq_proto::rocketmq::{SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse};

use crate::sdk_rules::SdkRules as _;
use crate::{Front, validate};

impl Front {
    pub(crate) async fn sync_lite_subscription(
        &self,
        context: CallContext,
        request: SyncLiteSubscriptionRequest,
    ) -> Result<SyncLiteSubscriptionResponse, Refused> {
        let topic = validate::topic(context.names, request.topic.as_ref())?;
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let action = lite_action(request.action());
        let mut lite_topics = request.lite_topic_set;
        if action == LiteAction::Add && context.language.spells_lite_topics() {
            put_together(&mut lite_topics);
        }
        validate::offset_option(request.offset_option.as_ref())?;
        let version = request.version.unwrap_or(0);
        let version = u64::try_from(version).map_err(|_| {
            Refused::new(Code::BadRequest, format!("version is {version}; it must not be negative"))
        })?;
        let start = lite_start(request.offset_option);
        // SDKs repeat their full list every 30 s.
        let moves = action == LiteAction::Add && start != LiteStart::Resume;
        let sync = SyncLite { consumer_group, topic, action, lite_topics, version, start, moves };
        self.edge.consumer().sync_lite(&context, sync).await?;
        self.note_lite_consumer(&context);
        Ok(SyncLiteSubscriptionResponse { status: Some(ok()) })
    }
}

/// The Python SDK 5.1.2 adds one lite topic at a time and sends the letters of its name, each as a
/// name: without this its subscription would begin only with its next full list, up to 30 s later, and
/// make lite topics of the letters.
fn put_together(names: &mut Vec<String>) {
    if names.len() > 1 && names.iter().all(|name| name.chars().count() == 1) {
        *names = vec![names.concat()];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_a_name_and_names_stay_names() {
        let together = |names: &[&str]| {
            let mut names = names.iter().map(|&name| name.to_owned()).collect();
            put_together(&mut names);
            names
        };
        assert_eq!(together(&["a", "l", "p", "h", "a"]), ["alpha"]);
        assert_eq!(together(&["a"]), ["a"]);
        assert_eq!(together(&["alpha"]), ["alpha"]);
        assert_eq!(together(&["a", "beta"]), ["a", "beta"]);
        assert_eq!(together(&[]), [""; 0]);
    }
}
