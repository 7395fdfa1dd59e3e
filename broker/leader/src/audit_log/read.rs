//! Pages of the audit log. Kinds are selected in the index, by the tags of the messages.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::audit_log::{Event, Kind, Outcome};
use ledgermq_common::names::excerpt;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::command::AuditHead;
use ledgermq_state::tag_code;

use super::{AuditLog, append, check_available, outbox};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::records::read_record;

const CHANGES_PER_PAGE_MAX: usize = 256;
const EVENTS_PER_PAGE_MAX: usize = 1_000;
/// A page ends with the event that reaches this size.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// A page looks at so many steps of the index, each of so many entries.
const STEPS_MAX: usize = 256;
const STEP_EVENTS: u64 = 1_024;

struct Selection {
    numbers: Range<u64>,
    newest_first: bool,
    /// Empty: all.
    tag_codes: Vec<u32>,
    max: usize,
}

#[derive(Default)]
struct Page {
    lines: Vec<Bytes>,
    /// The number to continue with; 0 at the end.
    next: u64,
    retained: Range<u64>,
}

pub(crate) async fn list_events(
    audit_log: &Arc<AuditLog>,
    guard: &Guard,
    request: &wire::ListAuditEventsRequest,
) -> Result<wire::AuditEventPage, Ended> {
    if let Some(kind) = request.kinds.iter().find(|kind| !Kind::NAMES.contains(&kind.as_str())) {
        let why = format!("kinds has \"{}\"; the kinds are {}", excerpt(kind), Kind::NAMES.join(", "));
        return Err(Refused::new(Code::BadRequest, why).into());
    }
    barrier(&audit_log.kernel).await?;
    check_available(&audit_log.kernel)?;
    if !guard.is_on() && !audit_log.kernel.state.audit_log(0).0.exists() {
        let why = "there is no audit log, because access.mode is disabled";
        return Err(Refused::new(Code::PreconditionFailed, why).into());
    }
    append::settle(audit_log).await?;
    let numbers = match request.from {
        from @ 1.. if request.newest_first => 0..from.saturating_add(1),
        from => from..u64::MAX,
    };
    let tag_codes = request.kinds.iter().map(|kind| tag_code(kind)).collect();
    let max = limited(request.max, EVENTS_PER_PAGE_MAX);
    let selection = Selection { numbers, newest_first: request.newest_first, tag_codes, max };
    let Page { lines, next, retained } =
        page(&audit_log.kernel, audit_log.kernel.state.audit_log(0).0, selection).await?;
    let events =
        lines.into_iter().map(|line| String::from_utf8(line.into()).map_err(|error| invalid(&error)));
    let events = events.collect::<Result<_, _>>()?;
    Ok(wire::AuditEventPage {
        events,
        next,
        first: retained.start.max(1),
        last: retained.end.saturating_sub(1),
    })
}

/// The changes that did not fail, the newest first: those of the outbox, and then those of the topic.
pub(crate) async fn list_changes(
    kernel: &Arc<Kernel>,
    request: &wire::ListAuditRequest,
) -> Result<wire::ListAuditResponse, Ended> {
    let max = limited(request.max, CHANGES_PER_PAGE_MAX);
    let before = if request.before == 0 { u64::MAX } else { request.before };
    let waiting = kernel.state.audited(Some(before), max);
    let mut before = waiting.last().map_or(before, |(number, _)| *number);
    let mut events =
        Vec::from_iter(waiting.iter().map(|(number, audited)| outbox::event_of(*number, audited)));
    if events.len() < max {
        let (tag_codes, max) = (vec![tag_code(Kind::Change.name())], max - events.len());
        let selection = Selection { numbers: 0..before, newest_first: true, tag_codes, max };
        let Page { lines, next, .. } = page(kernel, kernel.state.audit_log(0).0, selection).await?;
        for line in lines {
            events.push(Event::parse(&line).map_err(|error| invalid(&error))?);
        }
        before = if next == 0 { 0 } else { next + 1 };
    }
    events.retain(|event| event.outcome != Some(Outcome::Failure));
    Ok(wire::ListAuditResponse { records: events.into_iter().map(outbox::record_of).collect(), next: before })
}

/// `None` if it has expired or cannot be read.
pub(super) async fn event(
    kernel: &Arc<Kernel>,
    head: AuditHead,
    number: u64,
) -> Result<Option<Event>, Ended> {
    let selection = Selection {
        numbers: number..number.saturating_add(1),
        newest_first: false,
        tag_codes: Vec::new(),
        max: 1,
    };
    match page(kernel, head, selection).await {
        Ok(page) => Ok(page.lines.first().and_then(|line| Event::parse(line).ok())),
        Err(Ended::Refused(_)) => Ok(None),
        Err(ended) => Err(ended),
    }
}

fn limited(wanted: u32, limit: usize) -> usize {
    if wanted == 0 { limit } else { limit.min(wanted as usize) }
}

fn invalid(error: &dyn std::error::Error) -> Refused {
    Refused::new(Code::InternalServerError, format!("a stored audit event is invalid: {error}"))
}

async fn page(kernel: &Arc<Kernel>, head: AuditHead, selection: Selection) -> Result<Page, Ended> {
    if !head.exists() {
        return Ok(Page::default());
    }
    let leader = Arc::clone(kernel);
    Ok(kernel.blocking.run(move || scan(&leader, &head, &selection)).await??)
}

fn scan(kernel: &Kernel, head: &AuditHead, selection: &Selection) -> Result<Page, Refused> {
    let (queue, Selection { numbers, newest_first, tag_codes, max }) = (QueueId(0), selection);
    let offset_of = |number: u64| QueueOffset(head.first_offset + number - head.first);
    let number_of = |offset: u64| head.first + offset.saturating_sub(head.first_offset);
    let start =
        kernel.state.queue_bounds(head.topic, queue).map_or(head.next, |bounds| number_of(bounds.start));
    let mut left = numbers.start.max(start)..numbers.end.min(head.next);
    let (mut lines, mut bytes) = (Vec::new(), 0);
    'steps: for _ in 0..STEPS_MAX {
        if left.is_empty() {
            break;
        }
        let count = STEP_EVENTS.min(left.end - left.start);
        let step = if *newest_first { left.end - count..left.end } else { left.start..left.start + count };
        let (from, to) = (offset_of(step.start), offset_of(step.end));
        let mut entries = kernel.state.read_queue(head.topic, queue, from, to, u32::MAX).messages;
        let has_expired =
            || kernel.state.queue_bounds(head.topic, queue).is_some_and(|of| of.start > from.get());
        if entries.len() as u64 != count && !has_expired() {
            let why = format!("the index lacks audit events between {} and {}", step.start, step.end);
            return Err(Refused::new(Code::InternalServerError, why));
        }
        if *newest_first {
            entries.reverse();
        }
        for (offset, entry) in entries {
            if (tag_codes.is_empty() || tag_codes.contains(&entry.tag_code))
                && let Some(message) = read_record(kernel, entry)?
            {
                bytes += message.body.len();
                lines.push(message.body);
            }
            if lines.len() >= *max || bytes >= PAGE_BYTES {
                let number = number_of(offset.get());
                left = if *newest_first { left.start..number } else { number + 1..left.end };
                break 'steps;
            }
        }
        left = if *newest_first { left.start..step.start } else { step.end..left.end };
    }
    let next = match left {
        _ if left.is_empty() => 0,
        _ if *newest_first => left.end - 1,
        _ => left.start,
    };
    Ok(Page { lines, next, retained: start..head.next })
}
