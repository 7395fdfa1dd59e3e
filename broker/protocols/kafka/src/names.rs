//! The names of topics. Kafka clients do not see those that break Kafka's rule.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::TopicName;
use ledgermq_common::name_rules::{KAFKA_TOPIC_CHARS_MAX, is_kafka_topic};
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Refused;
use regex_lite::{Regex, RegexBuilder};
use tokio::time::Instant;

use crate::Call;

const PAGE_TOPICS: usize = 5_000;
/// Of a compiled pattern, which bounds the time that it takes for each character.
const PATTERN_BYTES_MAX: usize = 64 * 1024;

/// The sorted names of the topics that Kafka clients can see, and when they were requested.
#[derive(Default)]
pub(crate) struct TopicList(tokio::sync::Mutex<Option<(Instant, Arc<[TopicName]>)>>);

/// Concurrent callers share one list. They filter it by their client's permissions.
pub(crate) async fn list(call: &Call, age_max: Duration) -> Result<Arc<[TopicName]>, Refused> {
    let (asked_at, as_node) = (Instant::now(), call.context.by_this_node());
    let mut kept = call.front.shared.topic_list.0.lock().await;
    if let Some((_, names)) = kept.as_ref().filter(|(at, _)| *at + age_max > asked_at) {
        return Ok(Arc::clone(names));
    }
    let (began, mut names, mut after) = (Instant::now(), Vec::new(), String::new());
    loop {
        let page = call.edge().metadata().topic_names(&as_node, &after, PAGE_TOPICS).await?;
        let Some(last) = page.last() else { return Ok(Arc::clone(&kept.insert((began, names.into())).1)) };
        after = last.to_string();
        names.extend(page.into_iter().filter(|name| is_visible(name.as_str())));
    }
}

/// Matches whole names. The error is the message for INVALID_REGULAR_EXPRESSION.
pub(crate) fn pattern(text: &str) -> Result<Regex, String> {
    let compile = |text: &str| RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).build();
    // By itself first, because `a)|(b` is valid only within the parentheses.
    let whole = compile(text).and_then(|_| compile(&format!("^(?:{text})$")));
    whole.map_err(|error| format!("the regular expression \"{}\" is invalid: {error}", excerpt(text)))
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
