//! The names of topics. Kafka clients do not see those that break Kafka's rule.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::TopicName;
use ledgermq_common::name_rules::{KAFKA_TOPIC_CHARS_MAX, is_kafka_topic};
use ledgermq_common::names::excerpt;
use ledgermq_edge::kafka::pattern::{InvalidPattern, Pattern};
use ledgermq_edge::request::{Code, Refused};
use tokio::time::Instant;

use crate::Call;

/// The sorted names of the topics that Kafka clients can see, and when they were requested.
#[derive(Default)]
pub(crate) struct TopicList(tokio::sync::Mutex<Option<(Instant, Arc<[TopicName]>)>>);

/// Concurrent callers share one list. They filter it by their client's permissions.
pub(crate) async fn list(call: &Call, age_max: Duration) -> Result<Arc<[TopicName]>, Refused> {
    let asked_at = Instant::now();
    let mut kept = call.front.shared.topic_list.0.lock().await;
    if let Some((_, names)) = kept.as_ref().filter(|(at, _)| *at + age_max > asked_at) {
        return Ok(Arc::clone(names));
    }
    let began = Instant::now();
    let mut names = call.edge().metadata().all_topic_names(&call.context).await?;
    names.retain(|name| is_visible(name.as_str()));
    Ok(Arc::clone(&kept.insert((began, names.into())).1))
}

/// The items whose names match a pattern. An invalid pattern has the code `IllegalFilterExpression`.
pub(crate) async fn matching<T: Clone + Send + Sync + 'static>(
    call: &Call,
    compile: impl FnOnce() -> Result<Pattern, InvalidPattern> + Send + 'static,
    items: Arc<[T]>,
    name_of: fn(&T) -> &str,
) -> Result<Vec<T>, Refused> {
    let deadline = call.context.deadline;
    let late =
        || Refused::new(Code::ProxyTimeout, "the regular expression was not matched in time; simplify it");
    let matched = tokio::task::spawn_blocking(move || {
        let pattern = compile()?;
        let (mut matches, mut matched) = (pattern.matcher(), Vec::new());
        for item in items.iter() {
            if Instant::now() >= deadline {
                return Err(late());
            }
            matched.extend(matches(name_of(item)).then(|| item.clone()));
        }
        Ok(matched)
    });
    matched.await.unwrap_or_else(|_| Err(late()))
}

pub(crate) fn is_visible(name: &str) -> bool {
    is_kafka_topic(name)
}

/// The error is the message for INVALID_TOPIC_EXCEPTION.
pub(crate) fn topic(name: &str) -> Result<TopicName, String> {
    TopicName::parse(name).ok().filter(|_| is_visible(name)).ok_or_else(|| {
        format!(
            "topic name \"{}\" is invalid: it must have 1 to {KAFKA_TOPIC_CHARS_MAX} of the characters A-Z a-z 0-9 . _ - \
             and must not be \".\" or \"..\"",
            excerpt(name)
        )
    })
}
