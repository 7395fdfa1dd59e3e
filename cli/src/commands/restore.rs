//! `ledgermq restore`: a backup or an archive into the data directory of a broker that has never run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use ledgermq_backup::{Backup, BucketAccess, GroupBackup, Layout, Store};
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::{AccessMode, TieringSection};
use ledgermq_broker::process::restore::{
    self, AccessChange, Evicted, LaterAccessChanges, RestoreError, Restored, Span, Target, restore,
};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::printable::one_line;
use ledgermq_common::times::date_of;
use serde_json::{Value, json};

use super::admin_backup::{contents, cut_line};
use super::bucket_args::{self, BucketArgs};
use super::time_args::moment;
use crate::output;
use crate::settings::{BROKER_ENV_PREFIX, SettingsArgs, load_settings};

const BAR_INTERVAL: Duration = Duration::from_millis(200);
/// Without a terminal, the progress is a line after this many of those intervals.
const INTERVALS_PER_LINE: u32 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EvictedCheck {
    /// Download and verify every object.
    Content,
    /// List the objects, and compare their sizes.
    Sizes,
}

/// The result as text and as JSON, and the evicted objects of each broker group, which are not verified yet.
type Checked = (String, Value, Vec<(u32, Evicted)>);

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Directory or s3://BUCKET/PREFIX of a backup or an archive. It is not modified. The bucket options default to
    /// `[archive]` in the configuration.
    #[arg(long, value_name = "DIR|URL", value_parser = bucket_args::location_parser())]
    from: PathBuf,
    /// Restore to this point in time: 2026-12-18T10:00 in UTC, 2h for two hours ago, or Unix time.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<UnixMillis>,
    /// Restore each broker group to its own end or time instead of a common cut. This can tear transactions.
    #[arg(long, conflicts_with = "check")]
    no_cut: bool,
    /// Verify every byte and that no retained message is missing, and print the times that can be restored.
    #[arg(long, conflicts_with = "until")]
    check: bool,
    /// How `--check` verifies the messages that tiering has evicted to a bucket [default: content].
    #[arg(long, value_enum, value_name = "HOW", requires = "check")]
    evicted: Option<EvictedCheck>,
    /// The series to use, as the error names it, where two histories of a broker group were archived at once. May be repeated.
    #[arg(long, value_name = "SERIES")]
    series: Vec<String>,
    /// Restore even if retained messages are missing from the backup. Those messages are lost.
    #[arg(long, conflicts_with = "check")]
    allow_incomplete: bool,
    /// Apply the changes of users and roles that the source has after the restore point, so that revoked credentials
    /// stay revoked. Without it, they are undone and listed.
    #[arg(long, conflicts_with = "check")]
    keep_access_changes: bool,
    #[command(flatten)]
    settings: SettingsArgs,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

pub async fn run(arguments: RestoreArgs) -> anyhow::Result<ExitCode> {
    let config: BrokerConfig = if arguments.check && !bucket_args::is_bucket(&arguments.from) {
        BrokerConfig::default()
    } else {
        load_config(&arguments)?
    };
    let from = arguments.bucket.open(&arguments.from, &config.archive)?.for_restore(&arguments.series);
    let (stop, stopped) = mpsc::channel();
    let watched = from.clone();
    let progress = std::thread::spawn(move || show_progress(&watched, &stopped));
    let result = if arguments.check {
        match check_live(&from) {
            Ok(checked) => check_evicted(&arguments, &from, checked).await,
            Err(error) => Err(error),
        }
    } else {
        let target = Target {
            until: arguments.until,
            ignores_cuts: arguments.no_cut,
            keeps_access_changes: arguments.keep_access_changes,
        };
        let restored = restore(&config, &from, target, arguments.allow_incomplete).await;
        restored
            .map(|restored| told(&restored, config.access.mode != AccessMode::Disabled))
            .map_err(Into::into)
    };
    drop(stop);
    drop(progress.join());
    let (text, value) = result?;
    output::line(if arguments.json { value.to_string() } else { text })?;
    Ok(ExitCode::SUCCESS)
}

/// Unless `[tiering]` has credentials, the bucket options apply to the evicted messages too.
fn load_config(arguments: &RestoreArgs) -> anyhow::Result<BrokerConfig> {
    let mut config: BrokerConfig = load_settings(&arguments.settings, None, BROKER_ENV_PREFIX)?;
    let BucketAccess { endpoint, region, credentials, ca } = arguments.bucket.access(&config.archive);
    if config.tiering.credentials.is_empty() && !credentials.is_empty() {
        config.tiering = TieringSection { endpoint, region, credentials, ca, ..config.tiering };
    }
    Ok(config)
}

/// Writes to standard error until the sender is dropped.
fn show_progress(store: &Store, stopped: &mpsc::Receiver<()>) {
    let template = "{elapsed_precise} [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::no_length().with_style(style.progress_chars("=> "));
    for tick in (1_u32..).take_while(|_| stopped.recv_timeout(BAR_INTERVAL) == Err(RecvTimeoutError::Timeout))
    {
        if tick.is_multiple_of(INTERVALS_PER_LINE) && store.was_throttled() {
            bar.suspend(|| {
                output::note("the bucket is throttling or failing; retrying for up to 10 minutes")
            });
        }
        let (read, total) = store.progress();
        if total == 0 {
            continue;
        }
        bar.set_length(total);
        bar.set_position(read.min(total));
        if bar.is_hidden() && tick.is_multiple_of(INTERVALS_PER_LINE) {
            output::note(format_args!("read {} of {}", HumanBytes(read.min(total)), HumanBytes(total)));
        }
    }
    bar.finish_and_clear();
}

/// Starts again if the leaders' retention has deleted what it was about to read.
fn check_live(from: &Store) -> anyhow::Result<Checked> {
    let open = || {
        let backup = restore::open(from, Target::default())?;
        let ended = if backup.layout == Layout::Archive { Backup::ended_series(from)? } else { Vec::new() };
        let starts = Vec::from_iter(backup.groups.iter().chain(&ended).map(GroupBackup::earliest));
        anyhow::Ok((backup, ended, starts))
    };
    let (mut backup, mut ended, mut starts) = open()?;
    loop {
        let error = match check(from, &backup, &ended) {
            Err(error) => error,
            checked => return checked,
        };
        match open() {
            Ok(now) if now.2 != starts => (backup, ended, starts) = now,
            _ => return Err(error),
        }
        output::note("a part of the archive expired during the check; starting again");
    }
}

fn check(from: &Store, backup: &Backup, ended: &[GroupBackup]) -> anyhow::Result<Checked> {
    let is_archive = backup.layout == Layout::Archive;
    let earlier = Vec::from_iter(backup.removed.iter().filter(|_| is_archive).chain(ended));
    let all = || backup.groups.iter().chain(earlier.iter().copied());
    backup.warnings.iter().for_each(output::note);
    if let Some(id) = backup.lacking.first() {
        anyhow::bail!(
            "the first upload of the broker group with id {id} has not finished; `ledgermq doctor` says why"
        );
    }
    restore::check_objects(backup, None)?;
    from.expect(all().map(|saved| saved.bytes()).sum());
    let evicted = backup.groups.iter().map(|saved| anyhow::Ok((saved.id(), restore::check(saved)?)));
    let evicted = evicted.collect::<Result<_, _>>()?;
    earlier.iter().try_for_each(|saved| restore::check(saved).map(drop))?;
    let Span { from_ms, to_ms, cut_ms, warning } = restore::span(backup)?;
    if let Some(warning) = warning {
        anyhow::bail!("every object is intact, but a restore would be incomplete: {warning}");
    }
    let ((mut text, groups), (earlier_text, earlier_groups)) =
        (contents(&backup.groups), contents(earlier.iter().copied()));
    text += &cut_line(backup.groups.len(), cut_ms);
    if !earlier.is_empty() {
        text += &format!("\n\nbefore a recovery, a gap or a removal:\n{earlier_text}");
    }
    let (kind, cluster) = (if is_archive { "archive" } else { "backup" }, &backup.cluster);
    let first = match from_ms {
        0 => "the creation of the cluster".to_owned(),
        from_ms => date_of(UnixMillis(from_ms.next_multiple_of(1_000))),
    };
    let restore_bytes: u64 = backup.groups.iter().map(GroupBackup::latest_restored_bytes).sum();
    text += &format!(
        "\n\na restore of all broker groups to the end needs {} of disk space",
        HumanBytes(restore_bytes)
    );
    text += &format!(
        "\nit can be restored to any time from {first} to {}\nthe {kind} of cluster {cluster} is complete and intact",
        date_of(UnixMillis(to_ms))
    );
    let value = json!({
        "cluster": cluster, "groups": groups, "cut_ms": cut_ms, "from_ms": from_ms, "to_ms": to_ms,
        "earlier": earlier_groups, "warnings": backup.warnings, "restore_bytes": restore_bytes,
    });
    Ok((text, value, evicted))
}

async fn check_evicted(
    arguments: &RestoreArgs,
    from: &Store,
    (mut text, mut value, mut groups): Checked,
) -> anyhow::Result<(String, Value)> {
    let count: usize = groups.iter().map(|(_, of)| of.count()).sum();
    let bytes: u64 = groups.iter().map(|(_, of)| of.bytes()).sum();
    if count == 0 {
        return Ok((text, value));
    }
    output::note(format_args!("checking {count} objects with {} of evicted messages", HumanBytes(bytes)));
    let TieringSection { endpoint, region, credentials, ca, .. } = load_config(arguments)?.tiering;
    let access = BucketAccess { endpoint, region, credentials, ca };
    let open = |url: &str| {
        Store::open(Path::new(url), &access)
            .map_err(|error| RestoreError::Refused(format!("the evicted messages are in {url}: {error:#}")))
    };
    let downloads = arguments.evicted != Some(EvictedCheck::Sizes);
    let mut faults = 0;
    for (id, evicted) in &mut groups {
        evicted.verify(open, downloads).await?;
        if evicted.faults().len() > 0 {
            let now = restore::open(from, Target::default())?;
            now.groups.iter().filter(|of| of.id() == *id).try_for_each(|of| evicted.catch_up(of))?;
        }
        evicted.faults().for_each(output::note);
        faults += evicted.faults().len();
    }
    anyhow::ensure!(
        faults == 0,
        "{faults} of {count} objects with evicted messages are missing or damaged; put them back from a version or a \
         replica of the bucket, because nothing else has their messages"
    );
    let verified = if downloads { "are intact" } else { "have the right sizes" };
    text += &format!(
        "\nit depends on {count} objects with {} of evicted messages, which {verified}",
        HumanBytes(bytes)
    );
    value["evicted"] = json!({ "objects": count, "bytes": bytes, "downloaded": downloads });
    Ok((text, value))
}

fn access_lines(later: &LaterAccessChanges) -> Vec<String> {
    let (count, mut lines) = (later.listed.len() + later.creations, Vec::new());
    if count > 0 {
        let (changes, are) = if count == 1 { ("change", "is") } else { ("changes", "are") };
        lines.push(match later.are_kept {
            true => format!("applied the {count} later {changes} of users and roles again:"),
            false => format!("warning: {count} later {changes} of users and roles {are} undone, so revoked credentials may work again:"),
        });
        for AccessChange { at, by, what } in &later.listed {
            let by = if by.is_empty() { String::new() } else { format!(", by {by}") };
            lines.push(one_line(&format!("  {}  {what}{by}", date_of(*at))).to_string());
        }
        lines
            .extend((later.creations > 0).then(|| format!("  created users and roles: {}", later.creations)));
        lines.push("  (these include commands that the cluster rejected)".to_owned());
    }
    if count > 0 && !later.are_kept {
        lines.push(
            "to keep them, empty the data directory and restore again with --keep-access-changes".to_owned(),
        );
    }
    lines.extend(
        later.unreadable.iter().map(|why| format!("warning: the rest of the log cannot be read: {why}")),
    );
    lines.push(format!(
        "repeat any revocation after {}, which this source does not know",
        date_of(later.known_until)
    ));
    lines
}

fn access_json(later: &LaterAccessChanges) -> Value {
    let listed = later.listed.iter().map(|of| json!({ "at_ms": of.at.get(), "by": of.by, "what": of.what }));
    json!({
        "kept": later.are_kept, "changes": Vec::from_iter(listed), "creations": later.creations,
        "known_until_ms": later.known_until.get(), "unreadable": later.unreadable,
    })
}

fn told(restored: &[Restored], checks_access: bool) -> (String, Value) {
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for Restored { group, node, end, gap, lacking_objects, cut_at, is_standby, access_changes } in restored {
        lines.push(match end {
            Some(end) if end.at.get() == 0 => {
                format!("{group}: restored; the group had no activity before that time")
            }
            Some(end) => {
                format!("{group}: restored up to entry {}, written at {}", end.index, date_of(end.at))
            }
            None => format!("{group}: not restored on this node; also run this command on node {node}"),
        });
        lines.extend(gap.iter().map(|gap| {
            format!("{group}: the messages before log offset {} were not in the backup", gap.log_start)
        }));
        lines.extend(
            lacking_objects.iter().map(|why| format!("{group}: reads of evicted messages will fail: {why}")),
        );
        if *is_standby {
            lines.push(format!(
                "{group}: on standby, as at that time; after the start, run `ledgermq admin cluster add-group {group}`"
            ));
        }
        let (index, at_ms) = end.map(|end| (end.index, end.at.get())).unzip();
        rows.push(json!({ "group": group, "node": node, "last_index": index, "last_ms": at_ms, "cut_ms": cut_at, "incomplete": gap.is_some() || lacking_objects.is_some(), "standby": is_standby, "access_changes": access_changes.as_ref().map(access_json) }));
    }
    let active = restored.iter().filter(|group| !group.is_standby).count();
    let cut = cut_line(active, restored.iter().find_map(|group| group.cut_at).map(UnixMillis::get));
    let next = "next, start all nodes, the restored ones first; a stop of an hour or more does not count towards retention";
    let later = restored.iter().filter_map(|group| group.access_changes.as_ref());
    let later = later.filter(|later| checks_access || !later.listed.is_empty());
    let access: String = later.flat_map(access_lines).flat_map(|line| [line, "\n".to_owned()]).collect();
    (format!("{}{cut}\n{access}{next}", lines.join("\n")), json!(rows))
}
