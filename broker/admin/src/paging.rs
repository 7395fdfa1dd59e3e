//! Pages of lists that span broker groups or nodes.
//!
//! | List | Order | Cursor |
//! |---|---|---|
//! | topics, consumer groups, producers | by name, merged from all sources ([`fit`]) | the last name |
//! | messages, dead letters, lite topics | one broker group after the other ([`next_page`]) | broker group and position |
//!
//! A page may be short or empty before the end of a list; only an empty cursor ends it.

use ledgermq_common::{GroupName, TopicName};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::cluster::FromOutcome;
use crate::{Cluster, ErrorKind, Result, lookup};

const PAGE_ITEMS_MAX: usize = 1_000;
/// Half of the 4 MiB that clients accept by default.
const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A request for 0 items gets the largest page.
pub fn page_size(requested: u32) -> usize {
    if requested == 0 { PAGE_ITEMS_MAX } else { PAGE_ITEMS_MAX.min(requested as usize) }
}

/// Truncates `items`, which are sorted by `cursor`, to one page, and returns the cursor of the next page: empty if
/// there is none. A page has at least one item, however large.
///
/// `complete_to` is the lowest cursor of the sources that have more items. Beyond it, `items` has gaps.
pub fn fit<T: prost::Message>(
    items: &mut Vec<T>,
    max: usize,
    complete_to: Option<String>,
    cursor: impl Fn(&T) -> String,
) -> String {
    if let Some(to) = &complete_to {
        items.retain(|item| cursor(item) <= *to);
    }
    let mut bytes = 0;
    let fitting = items.iter().take(max).take_while(|item| {
        bytes += item.encoded_len();
        bytes <= PAGE_BYTES_MAX
    });
    let count = fitting.count().max(1);
    if count >= items.len() {
        return complete_to.unwrap_or_default();
    }
    items.truncate(count);
    items.last().map(cursor).unwrap_or_default()
}

/// A page of a list that lies within one broker group.
pub trait GroupPage: FromOutcome + Default {
    fn is_empty(&self) -> bool;

    fn next(&mut self) -> &mut Option<wire::Cursor>;
}

macro_rules! group_pages {
    ($($response:ident.$items:ident),*) => {$(
        impl GroupPage for wire::$response {
            fn is_empty(&self) -> bool {
                self.$items.is_empty()
            }

            fn next(&mut self) -> &mut Option<wire::Cursor> {
                &mut self.next
            }
        }
    )*};
}

group_pages!(
    ListDeadLettersResponse.letters,
    QueryMessagesResponse.messages,
    ShowLiteTopicsResponse.lite_topics
);

/// The first page at or after `from` in `groups`. At the end of a broker group, the cursor moves to the next one.
///
/// If the list is about a `topic`, broker groups that do not host it are skipped, and the call fails only if none does.
pub async fn next_page<P: GroupPage>(
    cluster: &Cluster,
    groups: &[GroupName],
    topic: Option<&str>,
    from: Option<&wire::Cursor>,
    operation: impl Fn(Option<wire::Cursor>) -> Operation,
) -> Result<P> {
    let first = from.map_or("", |from| from.group.as_str());
    let (mut empty, mut not_found) = (None, None);
    for (index, group) in groups.iter().enumerate() {
        if group.as_str() < first {
            continue;
        }
        let from = from.filter(|from| from.group == group.as_str()).cloned();
        let mut page: P = match cluster.operate(group, operation(from)).await {
            Err(error) if error.kind == ErrorKind::NotFound && topic.is_some() => {
                not_found = Some(error);
                continue;
            }
            page => page?,
        };
        if page.next().is_none() && !page.is_empty() {
            let following = groups.get(index + 1);
            *page.next() = following.map(|group| wire::Cursor { group: group.to_string(), offset: 0 });
        }
        if page.next().is_some() || !page.is_empty() {
            return Ok(page);
        }
        empty = Some(page);
    }
    match (empty, not_found.zip(topic)) {
        (None, Some((error, topic))) if !is_hosted_before(cluster, topic, first).await? => Err(error),
        (empty, _) => Ok(empty.unwrap_or_default()),
    }
}

async fn is_hosted_before(cluster: &Cluster, topic: &str, group: &str) -> Result<bool> {
    let (false, Ok(topic)) = (group.is_empty(), TopicName::parse(topic)) else { return Ok(false) };
    Ok(lookup::describe(cluster, &topic).await?.keys().any(|host| host.as_str() < group))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names on the page, and its cursor.
    fn page(sizes: &[usize], max: usize, complete_to: Option<&str>) -> (String, String) {
        let topic = |(name, bytes): (char, &usize)| wire::Topic {
            name: name.to_string(),
            draining: vec!["x".repeat(*bytes)],
            ..Default::default()
        };
        let mut topics: Vec<_> = ('a'..='z').zip(sizes).map(topic).collect();
        let next = fit(&mut topics, max, complete_to.map(str::to_owned), |topic| topic.name.clone());
        (topics.into_iter().map(|topic| topic.name).collect(), next)
    }

    #[test]
    fn a_page_ends_at_its_count_its_size_or_the_first_gap() {
        let expected = |names: &str, next: &str| (names.to_owned(), next.to_owned());
        assert_eq!(page(&[1, 1, 1], 3, None), expected("abc", ""));
        assert_eq!(page(&[1, 1, 1], 2, None), expected("ab", "b"));
        assert_eq!(page(&[1, 1, 1], 3, Some("bb")), expected("ab", "bb"));
        assert_eq!(page(&[1, 1, 1], 1, Some("bb")), expected("a", "a"));
        assert_eq!(page(&[], 3, Some("hidden")), expected("", "hidden"));
        assert_eq!(page(&[PAGE_BYTES_MAX / 3; 4], 9, None), expected("ab", "b"));
        assert_eq!(page(&[PAGE_BYTES_MAX, 1], 9, None), expected("a", "a"));
    }
}
