//! A search in the bodies of a topic. A page is one step on one leader, and the cursor is all its state, so any node
//! can continue a search, also after a failover.

use std::fmt;

use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use super::search_step;
use crate::names::topic_name;
use crate::topics::no_such_topic;
use crate::{Cluster, Error, ErrorKind, Result, lookup};

const TEXT_BYTES_MAX: usize = 1_024;
/// Each name of a field takes a pass over the body.
const FIELD_NAMES_MAX: usize = 16;
const MATCHES_MAX: u32 = 100;
const SEARCHED_MAX: u32 = 1_000_000;

pub async fn count(cluster: &Cluster, request: wire::ShowMessageCountRequest) -> Result<wire::MessageCount> {
    topic_name(&request.topic)?;
    let parts: Vec<wire::MessageCount> =
        cluster.operate_on_hosts(&cluster.groups()?, Operation::CountMessages(request)).await?;
    Ok(wire::MessageCount {
        messages: parts.iter().map(|part| part.messages).sum(),
        to_ms: parts.iter().map(|part| part.to_ms).max().unwrap_or(0),
    })
}

pub async fn messages(
    cluster: &Cluster,
    request: wire::SearchMessagesRequest,
) -> Result<wire::MessageSearchPage> {
    Ok(bodies(cluster, request).await?.page.unwrap_or_default())
}

pub async fn bodies(cluster: &Cluster, request: wire::SearchMessagesRequest) -> Result<wire::BodySearchPage> {
    validate(&request)?;
    let wire::SearchMessagesRequest { topic, text, field, from_ms, to_ms, after, max, max_searched } =
        request;
    let mut cursor = if after.is_empty() {
        let total =
            count(cluster, wire::ShowMessageCountRequest { topic: topic.clone(), from_ms, to_ms }).await?;
        Cursor { from_ms, to_ms: total.to_ms, total: total.messages, ..Cursor::default() }
    } else {
        let invalid =
            || format!("after: \"{}\" is not the `next` of a search; begin without it", excerpt(&after));
        Cursor::parse(&after).ok_or_else(|| Error::invalid_argument(invalid()))?
    };
    let limited = |wanted: u32, limit: u32| if wanted == 0 { limit } else { wanted.min(limit) };
    let mut groups = cluster.groups()?;
    groups.retain(|group| group.as_str() >= cursor.at.group.as_str());
    for (index, group) in groups.iter().enumerate() {
        let at = if group.as_str() == cursor.at.group { cursor.at.clone() } else { start_of(group) };
        let scan = wire::ScanBodies {
            topic: topic.clone(),
            text: text.clone(),
            field: field.clone(),
            from_ms: cursor.from_ms,
            to_ms: cursor.to_ms,
            queue: at.queue,
            offset: at.offset,
            max: limited(max, MATCHES_MAX),
            max_searched: limited(max_searched, SEARCHED_MAX),
        };
        let (step, excerpts) = match search_step::run(cluster, group, scan).await {
            Err(error) if error.kind == ErrorKind::NotFound => continue,
            step => step?,
        };
        cursor.searched = cursor.searched.saturating_add(step.searched);
        cursor.unread = cursor.unread.saturating_add(step.unread);
        let page = cursor.page(step.next.or_else(|| groups.get(index + 1).map(start_of)));
        let page =
            wire::MessageSearchPage { messages: step.messages, unread_reason: step.unread_reason, ..page };
        return Ok(wire::BodySearchPage { page: Some(page), excerpts });
    }
    // The remaining broker groups lack the topic, which must not hide that it was deleted.
    let name = topic_name(&topic)?;
    if lookup::describe(cluster, &name).await?.is_empty() {
        Err(no_such_topic(&name))
    } else {
        Ok(wire::BodySearchPage { page: Some(cursor.page(None)), excerpts: Vec::new() })
    }
}

fn validate(request: &wire::SearchMessagesRequest) -> Result<()> {
    let wire::SearchMessagesRequest { text, field, from_ms, to_ms, .. } = request;
    let names = field.split('.').count();
    let why = if text.is_empty() && field.is_empty() {
        "text: specify a text, a JSON field, or both".to_owned()
    } else if let Some((name, long)) =
        [("text", text), ("field", field)].iter().find(|of| of.1.len() > TEXT_BYTES_MAX)
    {
        format!("{name} has {} bytes; the limit is {TEXT_BYTES_MAX}", long.len())
    } else if names > FIELD_NAMES_MAX {
        format!("field has {names} names; the limit is {FIELD_NAMES_MAX}")
    } else if field.starts_with("$.") || field.contains('[') {
        format!("field is \"{}\"; write names and indexes between dots, as in items.0.sku", excerpt(field))
    } else if *to_ms != 0 && to_ms <= from_ms {
        format!("to_ms is {to_ms}; it must be later than from_ms, which is {from_ms}")
    } else {
        return Ok(());
    };
    Err(Error::invalid_argument(why))
}

fn start_of(group: &GroupName) -> wire::Place {
    wire::Place { group: group.to_string(), queue: 0, offset: 0 }
}

#[derive(Default)]
struct Cursor {
    from_ms: u64,
    to_ms: u64,
    total: u64,
    searched: u64,
    unread: u64,
    at: wire::Place,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(8, ':');
        let [from_ms, to_ms, total, searched, unread, offset, queue] =
            [(); 7].map(|()| parts.next()?.parse::<u64>().ok());
        let at =
            wire::Place { group: parts.next()?.to_owned(), queue: queue?.try_into().ok()?, offset: offset? };
        Some(Self {
            from_ms: from_ms?,
            to_ms: to_ms?,
            total: total?,
            searched: searched?,
            unread: unread?,
            at,
        })
    }

    /// A page without matches.
    fn page(self, next: Option<wire::Place>) -> wire::MessageSearchPage {
        let Self { total, searched, unread, .. } = self;
        let next = next.map(|at| Self { at, ..self }.to_string()).unwrap_or_default();
        wire::MessageSearchPage { next, total, searched, unread, ..Default::default() }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from_ms, to_ms, total, searched, unread, at: wire::Place { group, queue, offset } } = self;
        write!(out, "{from_ms}:{to_ms}:{total}:{searched}:{unread}:{offset}:{queue}:{group}")
    }
}
