//! One step of a search in one broker group.
//!
//! The leader compares the bodies that need no schema, and returns the others whole. This node decodes them with the
//! schemas that it would also show them with.

use ledgermq_common::GroupName;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::searched_step::Candidate;

use super::decode::{schema_sources, schema_topic};
use super::pattern::{Pattern, excerpt};
use crate::{Cluster, Error, ErrorKind, Result};

/// A match has this much of its decompressed body.
pub const MATCH_BODY_BYTES: usize = 512;

/// Returns an excerpt for each match.
pub(super) async fn run(
    cluster: &Cluster,
    group: &GroupName,
    scan: wire::ScanBodies,
) -> Result<(wire::ScannedBodies, Vec<wire::Excerpt>)> {
    let (pattern, schemas) = (Pattern::new(&scan.text, &scan.field), cluster.node()?.schemas());
    let request = wire::SearchStep { scan: Some(scan.clone()), schemas: Some(schema_sources(schemas)) };
    let wire::SearchedStep { scanned, candidates } =
        match cluster.operate(group, Operation::SearchStep(request)).await {
            Err(error) if error.kind == ErrorKind::Unsupported => {
                return on_older_leader(cluster, group, scan, &pattern).await;
            }
            step => step?,
        };
    let undecided = candidates.iter().filter(|of| of.excerpt.is_none()).flat_map(|of| &of.message);
    let bodies = Vec::from_iter(undecided.map(|message| (schema_topic(message), message.body.to_vec())));
    let decoding = schemas.decode_many(bodies, move |body, decoded| pattern.compare_decoded(body, decoded));
    let late = |_| Error::deadline_exceeded("decoding did not end before the deadline of the call; retry");
    let compared = tokio::time::timeout_at(cluster.context().deadline, decoding).await.map_err(late)?;
    let compared = compared.map_err(Error::internal)?;
    Ok(merge(scanned.unwrap_or_default(), candidates, compared, scan.max as usize))
}

/// `compared` is about the first candidates without an excerpt. The step is cut before a candidate that is beyond
/// them, or beyond the matches that were asked for.
fn merge(
    mut step: wire::ScannedBodies,
    candidates: Vec<Candidate>,
    compared: Vec<Result<Option<wire::Excerpt>, String>>,
    matches_max: usize,
) -> (wire::ScannedBodies, Vec<wire::Excerpt>) {
    let (mut compared, mut excerpts, mut undecoded) = (compared.into_iter(), Vec::new(), 0);
    for Candidate { message, excerpt, searched, unread } in candidates {
        let Some(mut message) = message else { continue };
        let at = wire::Place { group: message.group.clone(), queue: message.queue, offset: message.offset() };
        let outcome = excerpt.map(|excerpt| Ok(Some(excerpt))).or_else(|| compared.next());
        match outcome.filter(|_| excerpts.len() < matches_max) {
            Some(Ok(Some(excerpt))) => {
                message.body.truncate(MATCH_BODY_BYTES);
                step.messages.push(message);
                excerpts.push(excerpt);
            }
            Some(Ok(None)) => {}
            Some(Err(reason)) => {
                if unread + undecoded == 0 {
                    step.unread_reason = format!("{}:{}:{}: {reason}", at.group, at.queue, at.offset);
                }
                undecoded += 1;
            }
            None => {
                (step.next, step.searched, step.unread) = (Some(at), searched, unread);
                break;
            }
        }
    }
    step.unread += undecoded;
    if step.unread == 0 {
        step.unread_reason.clear();
    }
    (step, excerpts)
}

/// Its matches are right, but it does not tell which bodies it could not interpret.
async fn on_older_leader(
    cluster: &Cluster,
    group: &GroupName,
    scan: wire::ScanBodies,
    pattern: &Pattern,
) -> Result<(wire::ScannedBodies, Vec<wire::Excerpt>)> {
    let step: wire::ScannedBodies = cluster.operate(group, Operation::ScanBodies(scan)).await?;
    let excerpt_of = |body: &[u8]| pattern.compare(body).excerpt.unwrap_or_else(|| excerpt(b"", b"", body));
    let excerpts = step.messages.iter().map(|message| excerpt_of(&message.body)).collect();
    let unread_reason = match step.searched {
        0 => String::new(),
        _ => format!(
            "broker group {group} is led by an older release, which misses escaped and encoded text; upgrade all brokers"
        ),
    };
    Ok((wire::ScannedBodies { unread: step.searched, unread_reason, ..step }, excerpts))
}
