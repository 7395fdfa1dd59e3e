//! The changes of users and roles that a restore undoes (ADR 0095).
//!
//! Almost any of them can be a revocation, and some depend on others, such as the new administrator before the
//! deletion of the old one. So they are kept all together or not at all.

use bytes::Bytes;
use ledgermq_access::{Change, RoleChange, UserKind, UserStatus};
use ledgermq_backup::GroupBackup;
use ledgermq_common::audit::AuditEvent;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, features};
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::Command;

use super::RestoreError;
use super::target::is_command;

/// What the home group's log has after the end of the restore.
#[derive(Debug)]
pub struct LaterAccessChanges {
    /// Without creations, which revoke nothing.
    pub listed: Vec<AccessChange>,
    pub creations: usize,
    /// The source knows of no change after this time.
    pub known_until: UnixMillis,
    /// Why the rest of the source cannot be read.
    pub unreadable: Option<String>,
    pub are_kept: bool,
    commands: Vec<Command>,
    /// One of them follows a raise of the feature level.
    follows_upgrade: bool,
}

#[derive(Debug)]
pub struct AccessChange {
    pub at: UnixMillis,
    pub by: String,
    pub what: String,
}

impl LaterAccessChanges {
    /// `end` is the index and the time of the last restored entry.
    pub(super) fn read(home: &GroupBackup, (index, at): (u64, UnixMillis)) -> Self {
        let mut later = Self {
            listed: Vec::new(),
            creations: 0,
            known_until: at,
            unreadable: None,
            are_kept: false,
            commands: Vec::new(),
            follows_upgrade: false,
        };
        let mut is_upgraded = false;
        let read = home.entries_after(index).try_for_each(|chunk| {
            for entry in
                chunk.map_err(|error| error.to_string())?.iter().filter(|of| of.kind() == Kind::Command)
            {
                is_upgraded |= is_command(entry, "RaiseFeatureLevel");
                later.follows_upgrade |= later.take(entry)? && is_upgraded;
                later.known_until =
                    later.known_until.max(Command::peek_stamp(&entry.payload).unwrap_or_default());
            }
            Ok::<(), String>(())
        });
        match read {
            Ok(()) => later.known_until = UnixMillis(home.latest().taken_ms),
            Err(why) => later.unreadable = Some(why),
        }
        later
    }

    /// Returns whether the entry is such a change.
    fn take(&mut self, entry: &Entry) -> Result<bool, String> {
        if !is_command(entry, "ChangeAccess") && !is_command(entry, "ChangeRole") {
            return Ok(false);
        }
        let (at, command) =
            Command::decode(&entry.payload).map_err(|error| format!("entry {}: {error}", entry.index))?;
        match describe(&command) {
            Some((by, what)) => self.listed.push(AccessChange { at, by, what }),
            None => self.creations += 1,
        }
        self.commands.push(command);
        Ok(true)
    }

    /// Returns the commands that make the changes again, in a log of this level and time.
    pub(super) fn keep(&mut self, level: FeatureLevel, at: UnixMillis) -> Result<Vec<Bytes>, RestoreError> {
        let refused = |why: String| {
            RestoreError::Refused(format!(
                "--keep-access-changes: {why}. Restore without it, and repeat the changes that it lists"
            ))
        };
        if let Some(why) = &self.unreadable {
            return Err(refused(format!("the log after the restore point cannot be read: {why}")));
        }
        if self.follows_upgrade && level < features::ROLES {
            return Err(refused(
                "some changes were made at a higher feature level than the restored one".to_owned(),
            ));
        }
        self.are_kept = true;
        Ok(self.commands.iter().map(|command| command.encode(at)).collect())
    }
}

/// Who made the change, and what it is. `None` for a creation.
fn describe(command: &Command) -> Option<(String, String)> {
    let texts = |texts: Vec<String>| if texts.is_empty() { "all".to_owned() } else { texts.join("; ") };
    match command {
        Command::ChangeRole(of) if of.change != RoleChange::Create => {
            let what = AuditEvent::parse(&of.action.what)
                .map_or_else(|| of.action.what.clone(), |event| event.to_string());
            Some((of.action.by.clone(), what))
        }
        Command::ChangeAccess(of) => {
            let user = &of.user;
            let what = match &of.change {
                Change::Create { .. } => return None,
                Change::Delete => format!("delete user {user}"),
                Change::Update { kind, status, secret } => {
                    let parts = [
                        secret.as_ref().map(|_| "new password"),
                        kind.map(UserKind::as_str),
                        status.map(UserStatus::as_str),
                    ];
                    format!("update user {user}: {}", Vec::from_iter(parts.into_iter().flatten()).join(", "))
                }
                Change::SetRules { rules, .. } => {
                    format!(
                        "set rules of user {user}: {}",
                        texts(rules.iter().map(ToString::to_string).collect())
                    )
                }
                Change::DeleteRules { resources, .. } => {
                    format!(
                        "delete rules of user {user}: {}",
                        texts(resources.iter().map(ToString::to_string).collect())
                    )
                }
            };
            Some((of.action.by.clone(), what))
        }
        _ => None,
    }
}
