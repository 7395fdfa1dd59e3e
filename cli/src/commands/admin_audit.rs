//! `ledgermq admin audit`: lists, exports and verifies the audit log.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use ledgermq_client::Admin;
use ledgermq_common::audit::AuditEvent;
use ledgermq_common::audit_copy::{CollectedCopy, History};
use ledgermq_common::audit_log::{Chain, Event, Kind, LINE_BYTES_MAX, Outcome, Trailer, hash_of};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_users::as_json;
use crate::table::table;

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Maximum number of audit events.
    #[arg(long, default_value_t = 100)]
    max: u32,
    /// Show the events of these kinds, with their outcomes. By default, the changes that did not fail are shown.
    #[arg(long = "kind", value_delimiter = ',', value_name = "KINDS", value_parser = kinds())]
    kinds: Vec<String>,
    /// Show the events of all kinds.
    #[arg(long, conflicts_with = "kinds")]
    all: bool,
    #[command(subcommand)]
    command: Option<AuditCommand>,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Write the audit log to a new file, one JSON event per line, oldest first.
    Export {
        /// The file to create.
        #[arg(long, value_name = "FILE", value_parser = super::local_path::parser())]
        to: PathBuf,
        /// Begin with this event instead of the oldest one.
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
        from: Option<u64>,
    },
    /// Check that no event of an export is altered or missing, and that the cluster has the same events.
    Verify {
        /// The export.
        #[arg(value_parser = super::local_path::parser())]
        file: PathBuf,
        /// Check only the file. Compare the printed hash with the one that `export` printed.
        #[arg(long)]
        offline: bool,
        /// The file is a collector's copy of the audit topic. It has no trailer, and may have redeliveries and the events
        /// that a restore has removed from the cluster.
        #[arg(long, conflicts_with = "offline")]
        collected: bool,
    },
}

fn kinds() -> clap::builder::PossibleValuesParser {
    clap::builder::PossibleValuesParser::new(
        Kind::NAMES.into_iter().filter(|kind| *kind != Kind::Other.name()),
    )
}

impl AuditArgs {
    /// The result of a command that needs no cluster.
    pub fn run_offline(&self) -> Option<anyhow::Result<(String, Value)>> {
        let Some(AuditCommand::Verify { file, offline: true, .. }) = &self.command else { return None };
        Some(verify_file(file).map(|events| {
            let note = "the cluster was not asked, so compare this hash with the one that `export` printed";
            (format!("{} are intact\n{}\n{note}", range(&events), head(&events)), json!(events))
        }))
    }
}

pub async fn run(admin: &Admin, arguments: AuditArgs) -> anyhow::Result<(String, Value)> {
    let AuditArgs { max, kinds, all, command } = arguments;
    match command {
        Some(AuditCommand::Export { to, from }) => export(admin, &to, from).await,
        Some(AuditCommand::Verify { file, collected, .. }) => verify(admin, &file, collected).await,
        None if all || !kinds.is_empty() => list_events(admin, kinds, max).await,
        None => list_changes(admin, max).await,
    }
}

async fn list_events(admin: &Admin, kinds: Vec<String>, max: u32) -> anyhow::Result<(String, Value)> {
    let mut rows = table(&["number", "when", "kind", "outcome", "by", "from", "resource", "what"]);
    let (mut request, mut shown) =
        (wire::ListAuditEventsRequest { from: 0, newest_first: true, max, kinds }, Vec::new());
    while request.max > 0 {
        let page = admin.list_audit_events(request.clone()).await?;
        for line in &page.events {
            let event = Event::parse(line.as_bytes())?;
            let (kind, outcome) = (event.kind.name(), event.outcome.map_or("", Outcome::name));
            let (number, at) = (event.number.to_string(), date_of(UnixMillis(event.at_ms)));
            rows.add_row([
                &number,
                &at,
                kind,
                outcome,
                &event.by,
                &event.from,
                &event.resource,
                &event.to_string(),
            ]);
            shown.push(serde_json::from_str(line)?);
            request.max = request.max.saturating_sub(1);
        }
        request.from = page.next;
        if page.next == 0 {
            break;
        }
    }
    Ok((rows.to_string(), Value::Array(shown)))
}

async fn export(admin: &Admin, to: &Path, from: Option<u64>) -> anyhow::Result<(String, Value)> {
    let cannot_write = || format!("cannot write {}", to.display());
    ensure!(!to.exists(), "{} exists; an export never replaces a file", to.display());
    let directory = to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    ensure!(directory.is_dir(), "{}: there is no directory {}", cannot_write(), directory.display());
    let mut file = BufWriter::new(tempfile::NamedTempFile::new_in(directory).with_context(cannot_write)?);
    let mut page = events_from(admin, from.unwrap_or(0), 0).await?;
    let (mut chain, first, last) = (Chain::default(), page.first, page.last);
    ensure!(first <= last, "the audit log has no events");
    if let Some(from) = from.filter(|from| !(first..=last).contains(from)) {
        bail!("--from is {from}; the audit log has the events {first} to {last}");
    }
    loop {
        for line in &page.events {
            chain.verify(line.as_bytes()).context("the audit log of the cluster is broken")?;
            writeln!(file, "{line}").with_context(cannot_write)?;
        }
        if page.next == 0 || page.next > last {
            break;
        }
        page = events_from(admin, page.next, 0).await?;
    }
    let events = chain.trailer();
    writeln!(file, "{}", events.to_line()).with_context(cannot_write)?;
    let file = file.into_inner().map_err(std::io::IntoInnerError::into_error).with_context(cannot_write)?;
    file.as_file().sync_all().with_context(cannot_write)?;
    file.persist_noclobber(to).with_context(cannot_write)?;
    Ok((format!("exported {} to {}\n{}", range(&events), to.display(), head(&events)), json!(events)))
}

async fn verify(admin: &Admin, file: &Path, is_collected: bool) -> anyhow::Result<(String, Value)> {
    let (events, removed) =
        if is_collected { verify_copy(admin, file).await? } else { (verify_file(file)?, Vec::new()) };
    let (page, last) = (events_from(admin, events.last, 2).await?, events.last);
    ensure!(
        last >= page.first,
        "the file is intact, but the cluster retains events only from {} on; verify it with --offline",
        page.first
    );
    ensure!(
        page.events.first().is_some_and(|line| hash_of(line.as_bytes()) == events.sha256),
        "the cluster {} event {last}: the file was rewritten, is of another cluster, or the cluster was restored to an \
         earlier point (see `ledgermq admin audit --kind recovery`)",
        if page.events.is_empty() { "has no" } else { "has another" }
    );
    let mut text = format!("{} are intact and match the cluster\n{}", range(&events), head(&events));
    if page.first < events.first {
        text += &format!("\nthe cluster also has the earlier events {} to {}", page.first, events.first - 1);
    }
    if let Some(next) = page.events.get(1) {
        let since = date_of(UnixMillis(Event::parse(next.as_bytes())?.at_ms));
        text +=
            &format!("\nthe cluster also has the later events {} to {}, since {since}", last + 1, page.last);
    }
    for (first, last) in &removed {
        text += &format!(
            "\nthe file also has the events {first} to {last} from before a restore or recovery; they link to each \
             other, but the cluster cannot confirm them"
        );
    }
    let mut value = json!(events);
    if !removed.is_empty() {
        value["removed"] =
            removed.iter().map(|(first, last)| json!({ "first": first, "last": last })).collect();
    }
    value["cluster"] = json!({ "first": page.first, "last": page.last });
    Ok((text, value))
}

/// Passes each line that is not empty to `take`, and names the line in its errors.
fn read_lines(path: &Path, mut take: impl FnMut(&[u8]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let cannot_read = || format!("cannot read {}", path.display());
    let (mut file, mut buffer) = (BufReader::new(File::open(path).with_context(cannot_read)?), Vec::new());
    for number in 1u64.. {
        buffer.clear();
        let limit = 2 * LINE_BYTES_MAX as u64;
        if file.by_ref().take(limit).read_until(b'\n', &mut buffer).with_context(cannot_read)? == 0 {
            break;
        }
        let line = buffer.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&buffer).trim_ascii_end();
        if !line.is_empty() {
            take(line).with_context(|| format!("{}, line {number}", path.display()))?;
        }
    }
    Ok(())
}

/// Returns the range and the hash of an export's events.
fn verify_file(path: &Path) -> anyhow::Result<Trailer> {
    let (mut chain, mut has_trailer) = (Chain::default(), false);
    read_lines(path, |line| {
        if let Some(trailer) = Trailer::parse(line) {
            has_trailer = true;
            return Ok(chain.verify_trailer(&trailer)?);
        }
        ensure!(!has_trailer, "it follows the trailer; verify each export by itself");
        Ok(chain.verify(line)?)
    })?;
    ensure!(chain.first < chain.next, "{} has no audit events", path.display());
    ensure!(
        has_trailer,
        "{} has no trailer, so it was cut short after event {}; for a collector's copy, add --collected",
        path.display(),
        chain.next - 1
    );
    Ok(chain.trailer())
}

/// Returns the history that the cluster has, or else the longest one, and the ranges that only the others have.
async fn verify_copy(admin: &Admin, path: &Path) -> anyhow::Result<(Trailer, Vec<(u64, u64)>)> {
    let (mut copy, mut has_trailer) = (CollectedCopy::default(), false);
    read_lines(path, |line| {
        has_trailer |= Trailer::parse(line).is_some();
        Ok(if has_trailer { Ok(()) } else { copy.add(line) }?)
    })?;
    if has_trailer {
        return Ok((verify_file(path)?, Vec::new()));
    }
    let mut histories = copy.histories().with_context(|| path.display().to_string())?;
    histories.sort_by_key(|history| history.events.last);
    let mut chosen =
        histories.len().checked_sub(1).with_context(|| format!("{} has no audit events", path.display()))?;
    for (at, History { events, .. }) in histories.iter().enumerate() {
        let page = events_from(admin, events.last, 1).await?;
        if page.events.first().is_some_and(|line| hash_of(line.as_bytes()) == events.sha256) {
            chosen = at;
        }
    }
    let events = histories.remove(chosen).events;
    Ok((events, histories.iter().map(|other| (other.own_from, other.events.last)).collect()))
}

async fn events_from(admin: &Admin, from: u64, max: u32) -> anyhow::Result<wire::AuditEventPage> {
    Ok(admin.list_audit_events(wire::ListAuditEventsRequest { from, max, ..Default::default() }).await?)
}

fn range(events: &Trailer) -> String {
    format!("events {} to {}", events.first, events.last)
}

fn head(events: &Trailer) -> String {
    format!("SHA-256 of event {}: {}", events.last, events.sha256)
}

/// The newest `max` first.
async fn list_changes(admin: &Admin, max: u32) -> anyhow::Result<(String, Value)> {
    let mut rows = table(&["when", "by", "from", "what"]);
    let (mut shown, mut before, mut left) = (Vec::new(), 0, max);
    while left > 0 {
        let page = admin.list_audit(wire::ListAuditRequest { before, max: left }).await?;
        left = left.saturating_sub(u32::try_from(page.records.len()).unwrap_or(u32::MAX));
        for record in page.records {
            let (at, deed) = (date_of(UnixMillis(record.at_ms)), record.deed.unwrap_or_default());
            let stored = AuditEvent::parse(&deed.what);
            let what = stored.as_ref().map_or_else(|| deed.what.clone(), ToString::to_string);
            let user = record.after.as_ref().or(record.before.as_ref());
            let event = stored.or_else(|| user.map(|user| user_event(&what, &user.username)));
            let event = event.as_ref();
            rows.add_row([&at, &deed.by, &deed.from, &what]);
            shown.push(json!({
                "number": record.number, "at_ms": record.at_ms,
                "by": deed.by, "from": deed.from, "what": what,
                "action": event.map(|event| &event.action), "resource": event.map(|event| &event.resource),
                "parameters": event.map(|event| &event.parameters), "changes": event.map(|event| &event.changes),
                "truncated": event.is_some_and(|event| event.truncated),
                "before": record.before.as_ref().map(as_json), "after": record.after.as_ref().map(as_json),
            }));
        }
        before = page.next;
        if before == 0 {
            break;
        }
    }
    Ok((rows.to_string(), Value::Array(shown)))
}

/// The record of a change of a user has the user before and after it, and the text `create user NAME`.
fn user_event(what: &str, username: &str) -> AuditEvent {
    let action = what.strip_suffix(&format!(" {username}")).unwrap_or(what);
    AuditEvent::new(action, &format!("User:{username}"), Default::default())
}
