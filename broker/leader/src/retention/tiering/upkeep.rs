//! Deletes unused objects, notices missing ones, and copies those of another history into this one's folder.
//!
//! Whoever needs the objects of a folder keeps a *claim* there, and nothing is deleted while another history has one:
//!
//! | Claim | Written by | Removed by |
//! |---|---|---|
//! | `claims/leader-TERM-TIME-INTERVAL` | the leader, at every check | any other leader with this folder. One that keeps returning is a running clone |
//! | `claims/copy-IDENTITY` | a restored or recovered group that has yet to copy objects | that group, or the operator |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ledgermq_state::command::{ForgetObjects, MoveObjects};
use ledgermq_state::{EvictedObject, EvictedObjects, Location, ObjectRef, ObjectStatus, Typed};
use tokio::time::{Instant, sleep};

use super::{
    Result, download, marker, may_work, not_done, own_folder, own_location, propose, report, upload,
};
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::bucket::{Agreed, Buckets, OBJECTS};
use crate::retention::Retainer;
use crate::retention::sealing::running;

const CLAIMS: &str = "claims";
const LEADER_CLAIM: &str = "leader-";
/// Nothing is deleted until so many checks have found no other claim, and its writer has missed as many.
const QUIET_CHECKS: u32 = 3;
/// All objects are listed once in so many checks.
const CHECKS_PER_LISTING: u32 = 60;
const COPIED_AT_ONCE: usize = 4;
const FORGOTTEN_AT_ONCE: usize = 1_000;

/// What the leader of one term remembers.
#[derive(Default)]
struct Upkeep {
    every: Duration,
    claim: Option<String>,
    quiet_checks: u32,
    /// Until then, a leader whose claim was removed may still renew it.
    quiet_until: Option<Instant>,
    /// The other leaders' claims that it has removed.
    removed_claims: BTreeSet<String>,
    checks_until_listing: u32,
    /// The objects below this number were tried in this sweep, so one that cannot be copied holds up no other.
    copied_below: u64,
    copy_failure: Option<String>,
}

pub(super) async fn keep_objects(weak: &Weak<Retainer>, buckets: &dyn Buckets, every: Duration) {
    let mut upkeep = Upkeep { every, ..Upkeep::default() };
    loop {
        sleep(every).await;
        let Ok(retainer) = running(weak) else { return };
        let (kernel, mut checked_at) = (&retainer.kernel, Instant::now());
        if !may_work(kernel) {
            continue;
        }
        let mut checked = upkeep.check(kernel, buckets).await;
        let mut copied = upkeep.copy(kernel, buckets).await;
        // A long copy makes no pause, and the claims are renewed in between.
        while copied == Ok(true) {
            if checked_at.elapsed() >= every {
                (checked, checked_at) = (upkeep.check(kernel, buckets).await, Instant::now());
            }
            copied = upkeep.copy(kernel, buckets).await;
        }
        report(kernel, &retainer.tiering_failures.upkeep, copied.and(checked), "the upkeep of the bucket");
    }
}

impl Upkeep {
    async fn check(&mut self, kernel: &Kernel, buckets: &dyn Buckets) -> Result {
        let objects = kernel.state.evicted_objects();
        let Some(location) = objects.location.as_deref().filter(|of| of.folder == own_folder(kernel)) else {
            return Ok(());
        };
        let quiet_checks = std::mem::take(&mut self.quiet_checks);
        let (is_alone, held) = self.renew_claim(kernel, buckets, location).await?;
        self.quiet_checks = if is_alone { quiet_checks.saturating_add(1) } else { 0 };
        if self.quiet_checks > QUIET_CHECKS && self.quiet_until.is_none_or(|until| Instant::now() >= until) {
            delete_unused(kernel, buckets, location, &objects).await?;
        }
        self.checks_until_listing = self.checks_until_listing.saturating_sub(1);
        if self.checks_until_listing == 0 {
            find_missing(kernel, buckets, location, &objects).await?;
            self.checks_until_listing = CHECKS_PER_LISTING;
        }
        let ignored = kernel.tiering_url().filter(|url| Path::new(url) != Path::new(&location.url)).map(|url| {
            format!(
                "tiering.url is {url}, but new objects still go to {location}, which the log has recorded. Keep that \
                 location and set the URL back; to move, switch tiering off and on, or restore"
            )
        });
        held.or(ignored).map_or(Ok(()), Err)
    }

    /// Returns whether there is no other claim, and else what the operator should know about it.
    async fn renew_claim(
        &mut self,
        kernel: &Kernel,
        buckets: &dyn Buckets,
        location: &Location,
    ) -> Result<(bool, Option<String>)> {
        let (term, now, every_ms) = (kernel.term(), kernel.now().get(), self.every.as_millis());
        let own = self.claim.get_or_insert_with(|| format!("{LEADER_CLAIM}{term}-{now}-{every_ms}"));
        buckets.put(location, &format!("{CLAIMS}/{own}"), claim_text(kernel)).await?;
        let others = buckets
            .list(location, CLAIMS)
            .await?
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| name != own);
        let (leaders, copies): (Vec<_>, Vec<_>) = others.partition(|name| name.starts_with(LEADER_CLAIM));
        let is_alone = leaders.is_empty() && copies.is_empty();
        let has_clone = leaders.iter().any(|name| self.removed_claims.contains(name));
        if !leaders.is_empty() {
            let intervals = leaders.iter().filter_map(|name| name.rsplit('-').next()?.parse::<u32>().ok());
            let longest = Duration::from_millis(intervals.max().unwrap_or_default().into());
            self.quiet_until = self.quiet_until.max(Some(Instant::now() + longest * QUIET_CHECKS));
            self.removed_claims.extend(leaders.iter().cloned());
            buckets.delete(location, CLAIMS, leaders).await?;
        }
        let is_due = due_for_deletion(kernel, location, &kernel.state.evicted_objects()).next().is_some();
        let held = match copies.first() {
            _ if has_clone => Some(format!(
                "a copy of this cluster's disks is running and uses {location} too, so nothing is deleted there; stop it"
            )),
            Some(claim) if is_due => Some(format!(
                "expired objects stay in {location}, because a restored or recovered cluster has yet to copy them; if \
                 that cluster no longer exists, delete {CLAIMS}/{claim} there"
            )),
            _ => None,
        };
        Ok((is_alone, held))
    }

    /// Copies the next objects of other histories. Returns whether there may be more.
    async fn copy(&mut self, kernel: &Arc<Kernel>, buckets: &dyn Buckets) -> Result<bool> {
        let (objects, folder) = (kernel.state.evicted_objects(), own_folder(kernel));
        let is_foreign = |object: &&EvictedObject| object.at.location.folder != folder;
        let (mut needed, mut unused) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for object in objects.with_status(ObjectStatus::Live).filter(is_foreign) {
            needed.entry(&*object.at.location).or_default().push(&object.at);
        }
        for object in objects.with_status(ObjectStatus::Unused).filter(is_foreign).take(FORGOTTEN_AT_ONCE) {
            needed.entry(&*object.at.location).or_default();
            unused.push(object.at.number);
        }
        // A trial writes nothing, not even a claim. The eviction reports why.
        let own = own_location(kernel, &objects)
            .ok()
            .filter(|_| matches!(kernel.local_window(), Agreed::Window(_)));
        let Some(own) = own else { return Ok(false) };
        let claim = format!("copy-{}", folder.replace('/', "-"));
        let next = needed.values().flatten().filter(|object| object.number >= self.copied_below);
        let mut next = Vec::from_iter(next.copied());
        next.sort_by_key(|object| object.number);
        next.truncate(COPIED_AT_ONCE);
        if !next.is_empty() {
            marker::prepare(kernel, buckets, &own).await?;
        }
        let copies = join_all(
            next.iter().map(|object| copy_object(kernel, buckets, &own, object, &claim)).collect::<Vec<_>>(),
        )
        .await;
        let mut numbers = Vec::new();
        for (object, copied) in next.iter().zip(copies) {
            match copied {
                Ok(()) => numbers.push(object.number),
                Err(error) => self.copy_failure = Some(error),
            }
        }
        // Afterwards the log would no longer name that location.
        for (source, _) in
            needed.iter().filter(|(_, left)| left.iter().all(|of| numbers.contains(&of.number)))
        {
            release_claim(kernel, buckets, source, &claim).await;
        }
        if !numbers.is_empty() {
            marker::check(buckets, &own).await?;
            propose(kernel, Typed::MoveObjects(MoveObjects { location: own, numbers: numbers.clone() }))
                .await?;
        }
        if !unused.is_empty() {
            propose(kernel, Typed::ForgetObjects(ForgetObjects { numbers: unused })).await?;
        }
        self.copied_below = next.last().map_or(0, |last| last.number + 1);
        self.copy_failure.take_if(|_| needed.values().flatten().count() == numbers.len());
        self.copy_failure.clone().filter(|_| numbers.is_empty()).map_or(Ok(!numbers.is_empty()), Err)
    }
}

fn claim_text(kernel: &Kernel) -> Bytes {
    format!(
        "Broker group {} needs the objects of this folder. Written by node {}.\n",
        kernel.name, kernel.node
    )
    .into()
}

async fn copy_object(
    kernel: &Kernel,
    buckets: &dyn Buckets,
    to: &Location,
    object: &Arc<ObjectRef>,
    claim: &str,
) -> Result {
    // The credentials may allow only reading there. `tiering.delete_after_s` of the source still protects the copy.
    if let Err(error) = buckets.put(&object.location, &format!("{CLAIMS}/{claim}"), claim_text(kernel)).await
    {
        tracing::debug!(target: super::LOG_TARGET, group = %kernel.name, %error, "failed to claim the objects of the source");
    }
    let (parts, source) = (download(buckets, &object.location, object).await?, Arc::clone(object));
    let verify = move || {
        let pages = parts.concat();
        source.whole_content(&pages).map(|_| pages)
    };
    let pages = kernel.blocking.run(verify).await.map_err(not_done)?;
    let pages =
        pages.map_err(|why| format!("object {} of {} is damaged: {why}", object.name(), object.location))?;
    upload(buckets, to, object, pages.into()).await
}

async fn release_claim(kernel: &Kernel, buckets: &dyn Buckets, source: &Location, claim: &str) {
    if let Err(error) = buckets.delete(source, CLAIMS, vec![claim.to_owned()]).await {
        tracing::warn!(
            target: super::LOG_TARGET, group = %kernel.name, %error,
            "failed to remove a claim; if {source}/{CLAIMS}/{claim} exists, delete it, or nothing expires there"
        );
    }
}

fn due_for_deletion<'a>(
    kernel: &Kernel,
    location: &'a Location,
    objects: &'a EvictedObjects,
) -> impl Iterator<Item = &'a ObjectRef> + use<'a> {
    let delay_ms =
        if defects::is_active(Defect::DeletedWithoutDelay) { Some(0) } else { kernel.unused_object_ms() };
    let cutoff = delay_ms.map(|ms| kernel.pauses().cutoff(ms));
    let status =
        if defects::is_active(Defect::LiveObjectDeleted) { ObjectStatus::Live } else { ObjectStatus::Unused };
    let is_due = move |object: &&EvictedObject| {
        *object.at.location == *location && cutoff.is_some_and(|at| object.since < at)
    };
    objects.with_status(status).filter(is_due).map(|object| &*object.at)
}

async fn delete_unused(
    kernel: &Kernel,
    buckets: &dyn Buckets,
    location: &Location,
    objects: &EvictedObjects,
) -> Result {
    let due = Vec::from_iter(due_for_deletion(kernel, location, objects));
    for batch in due.chunks(FORGOTTEN_AT_ONCE) {
        let numbers = Vec::from_iter(batch.iter().map(|object| object.number));
        if defects::is_active(Defect::ForgottenBeforeDeletion) {
            propose(kernel, Typed::ForgetObjects(ForgetObjects { numbers: numbers.clone() })).await?;
        }
        buckets.delete(location, OBJECTS, batch.iter().map(|object| object.name()).collect()).await?;
        propose(kernel, Typed::ForgetObjects(ForgetObjects { numbers })).await?;
    }
    Ok(())
}

/// `objects` is from before the listing. Only a download finds altered bytes.
pub(super) async fn find_missing(
    kernel: &Kernel,
    buckets: &dyn Buckets,
    location: &Location,
    objects: &EvictedObjects,
) -> Result {
    let listed = BTreeMap::from_iter(buckets.list(location, OBJECTS).await?);
    let own = objects
        .with_status(ObjectStatus::Live)
        .map(|object| &object.at)
        .filter(|of| *of.location == *location);
    let missing =
        Vec::from_iter(own.filter(|object| listed.get(&object.name()) != Some(&object.stored_bytes())));
    let Some(first) = missing.first() else { return Ok(()) };
    Err(format!(
        "{} objects in {location}/{OBJECTS} are missing or have a wrong size. The first is {}, which begins with {}; put \
         it back from a version or a replica of the bucket, or give up its messages and all older ones of their queues \
         with `ledgermq admin topic purge --queue GROUP:QUEUE --through OFFSET`",
        missing.len(),
        first.name(),
        kernel.state.describe_evicted(first, 0..first.bytes)
    ))
}
