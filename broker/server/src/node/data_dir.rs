//! The data directory of a node: claimed by one process, owned by one node of one cluster.
//!
//! ```text
//! <data_dir>/
//!   lock                       held with flock(2) while a process uses the directory
//!   identity                   whose directory this is; written once
//!   spare                      room for when the disk is full (`spare_room`); deleted and made again at any time
//!   rosters                    the members of the groups, as last heard (`cluster_map`)
//!   clock                      when the node last ran, and the pauses of its time (`admin::comparison`)
//!   restoring/                 becomes groups/ when `ledgermq restore` has finished
//!   audit-journal/             audit events that wait for the audit log
//!   tls/                       the certificate made at first start
//!   groups/<id>/log/           CommitLog, superblock, snapshots: ground state
//!   groups/<id>/log.damaged/   a log that a repair replaced; later ones are log.damaged.2, .3 and so on
//!   groups/<id>/log.diverged/  a log with entries that its group does not have; numbered likewise
//!   groups/<id>/restored       until the other members have the log that was restored here
//!   groups/<id>/recovered      until a majority has the log that `ledgermq recover` continued here
//!   groups/<id>/derived/       index runs, checkpoints: made again when missing
//! ```
//!
//! `identity` is text, so that an operator can read it; four lines, each ending in a newline:
//!
//! | Line | Content |
//! |---|---|
//! | 1 | `ledgermq-identity 1` |
//! | 2 | `cluster <name>` |
//! | 3 | `node <id>` |
//! | 4 | `crc32c <8 hex digits>` of the lines before |
//!
//! | At start | What happens |
//! |---|---|
//! | no `identity`, no `groups` | the directory is new: `identity` is written, synced, renamed into place |
//! | no `identity`, but `groups` | refused: the data is somebody's, and nothing says whose |
//! | other cluster or node | refused |
//! | `identity` damaged | refused: guessing could join a node to the wrong cluster |
//! | `identity` of a later version, which has its first and last line like this one | refused by name |
//! | locked | refused, naming the process that holds it where that is known |

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use ledgermq_common::{GroupId, Newer, NodeId};
use rustix::fs::FlockOperation;
use tokio::sync::watch;

use super::StartError;

const LOG_TARGET: &str = "ledgermq_broker::process::data_dir";

/// The extensions of a log directory that is set aside.
pub const DAMAGED: &str = "damaged";
pub const DIVERGED: &str = "diverged";

const IDENTITY_HEADER: &str = "ledgermq-identity";
const IDENTITY_VERSION: u64 = 1;
/// No identity is longer: a cluster name has at most 64 characters.
const IDENTITY_BYTES_MAX: u64 = 512;

/// A claimed directory; the claim ends when this is dropped or the process dies.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    /// This claim wrote the identity.
    is_new: bool,
    _lock: Lock,
    /// Dropped after the lock.
    released: watch::Sender<()>,
}

#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is being spawned holds a duplicate of the descriptor.
        // If this fails, closing still releases the lock.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

impl DataDir {
    /// Creates the directory where needed, locks it, and checks or writes its identity.
    pub fn claim(root: &Path, cluster: &str, node: NodeId) -> Result<Self, StartError> {
        let refused = |reason: String| StartError::DataDir { path: root.to_owned(), reason };
        fs::create_dir_all(root).map_err(|e| refused(format!("cannot be created: {e}")))?;
        let lock = Lock(lock(root).map_err(refused)?);
        let identity = read_identity(root).map_err(refused)?;
        let is_new = identity.is_none();
        match identity {
            Some(identity) if identity.cluster != cluster => {
                return Err(refused(format!(
                    "belongs to cluster {}, and this node is configured for cluster {cluster}",
                    identity.cluster
                )));
            }
            Some(identity) if identity.node != node => {
                return Err(refused(format!("belongs to node {}, and this is node {node}", identity.node)));
            }
            Some(_) => {}
            None if root.join("groups").exists() => {
                return Err(refused(
                    "holds data but no identity file, so its cluster and node are unknown".to_owned(),
                ));
            }
            None => {
                write_identity(root, cluster, node).map_err(|e| refused(format!("cannot be written: {e}")))?
            }
        }
        Ok(Self { root: root.to_owned(), is_new, _lock: lock, released: watch::Sender::default() })
    }

    /// Completes when the last owner has dropped this claim.
    pub fn released(&self) -> impl Future<Output = ()> + use<> {
        let mut released = self.released.subscribe();
        async move { while released.changed().await.is_ok() {} }
    }

    /// Removes the identity that this claim wrote, after a start that failed before it opened a group. The next
    /// start may then use another cluster name or node id.
    pub fn abandon(&self) {
        if self.is_new
            && let Err(error) = fs::remove_file(self.root.join("identity"))
        {
            tracing::warn!(
                target: LOG_TARGET, %error,
                "failed to remove the identity file of an unused data directory"
            );
        }
    }

    /// Makes a directory below the root, with its parents: their names are durable on return. They
    /// are synced where they exist, too: who made them may have ended before it came to that, and
    /// without the name of its directory the whole log would be gone after a power cut.
    pub fn create_durably(&self, directory: &Path) -> io::Result<()> {
        let below = directory.strip_prefix(&self.root).map_err(io::Error::other)?;
        let mut parent = self.root.clone();
        for name in below.components() {
            let directory = parent.join(name);
            match fs::create_dir(&directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => {}
                other => other?,
            }
            File::open(&parent)?.sync_all()?;
            parent = directory;
        }
        Ok(())
    }

    /// Renames a log and deletes the state derived from it. Durable on return. A log that was set
    /// aside earlier stays: it may hold the only copy of acknowledged messages.
    pub fn set_aside(&self, group: GroupId, extension: &str) -> io::Result<PathBuf> {
        let log = self.group_log(group);
        let aside = free_name(&log, extension)?;
        // First, so that a crash never leaves the state of the old log beside a new one.
        match fs::remove_dir_all(self.group_derived(group)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if !(log.is_symlink() && relink(&log, &aside)?) {
            fs::rename(&log, &aside)?;
        }
        if let Some(parent) = log.parent() {
            File::open(parent)?.sync_all()?;
        }
        Ok(aside)
    }

    /// Lists the diverged logs of a group that were set aside. Blocks.
    pub fn diverged_logs(&self, group: GroupId) -> io::Result<Vec<PathBuf>> {
        let (log, mut found) = (self.group_log(group), Vec::new());
        for entry in fs::read_dir(log.parent().unwrap_or(&self.root))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(&format!("log.{DIVERGED}")) {
                found.push(entry.path());
            }
        }
        found.sort();
        Ok(found)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn audit_journal(&self) -> PathBuf {
        self.root().join("audit-journal")
    }

    pub fn tls(&self) -> PathBuf {
        self.root.join("tls")
    }

    pub fn group_log(&self, group: GroupId) -> PathBuf {
        self.root.join("groups").join(group.to_string()).join("log")
    }

    pub fn group_derived(&self, group: GroupId) -> PathBuf {
        self.root.join("groups").join(group.to_string()).join("derived")
    }
}

/// `path` with this extension, and with a number from 2 on if that name is taken.
fn free_name(path: &Path, extension: &str) -> io::Result<PathBuf> {
    let (mut free, mut number) = (path.with_extension(extension), 1u64);
    while free.is_symlink() || free.try_exists()? {
        number += 1;
        free = path.with_extension(format!("{extension}.{number}"));
    }
    Ok(free)
}

/// Points the symbolic link `log` to a new directory on the disk of the old one, to which `aside` then points.
/// Returns false if that disk has no place for it.
fn relink(log: &Path, aside: &Path) -> io::Result<bool> {
    let old = log.canonicalize()?;
    let (new, parent) = (free_name(&old, "repaired")?, old.parent().unwrap_or(&old));
    let created = if parent.metadata()?.dev() == old.metadata()?.dev() {
        fs::create_dir(&new)
    } else {
        Err(io::Error::other("it is a mount point"))
    };
    if let Err(error) = created {
        tracing::warn!(
            target: LOG_TARGET,
            link = %log.display(), target = %old.display(), %error,
            "cannot create a directory beside the target of this symbolic link; the new log is stored in the data \
             directory instead"
        );
        return Ok(false);
    }
    File::open(parent)?.sync_all()?;
    let partial = free_name(log, "partial")?;
    symlink(&old, aside)?;
    symlink(&new, &partial)?;
    fs::rename(partial, log)?;
    tracing::warn!(
        target: LOG_TARGET,
        link = %log.display(), old = %old.display(), new = %new.display(),
        "the symbolic link points to a new log; the old log stays in its directory until you delete that"
    );
    Ok(true)
}

#[derive(Debug, PartialEq, Eq)]
struct Identity {
    cluster: String,
    node: NodeId,
}

fn lock(root: &Path) -> Result<File, String> {
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(root.join("lock"))
        .map_err(|e| format!("cannot be written: {e}"))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // Only a hint for the reader; an unreadable one says less, not something wrong.
            let _ = io::Read::by_ref(&mut file).take(32).read_to_string(&mut holder);
            let holder = holder.trim();
            return Err(if holder.is_empty() {
                "is in use by another process".to_owned()
            } else {
                format!("is in use by another process (id {holder})")
            });
        }
        Err(e) => return Err(format!("cannot be locked: {e}")),
    }
    let written =
        file.set_len(0).and_then(|()| file.rewind()).and_then(|()| writeln!(file, "{}", std::process::id()));
    written.map_err(|e| format!("cannot be written: {e}"))?;
    Ok(file)
}

fn read_identity(root: &Path) -> Result<Option<Identity>, String> {
    let mut file = match File::open(root.join("identity")) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(format!("identity cannot be read: {e}")),
    };
    let mut text = String::new();
    io::Read::by_ref(&mut file)
        .take(IDENTITY_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(|e| format!("identity cannot be read: {e}"))?;
    parse_identity(&text).map(Some)
}

fn parse_identity(text: &str) -> Result<Identity, String> {
    let damaged = "identity is damaged; restore the file, or empty the directory to rebuild it as a new node";
    let (version, lines) = verified_identity(text).ok_or(damaged)?;
    if version > IDENTITY_VERSION {
        return Err(Newer { what: "identity version", found: version, known: IDENTITY_VERSION }.to_string());
    }
    let read = |lines: &str| {
        let (cluster, node) = lines.strip_prefix("cluster ")?.split_once("\nnode ")?;
        Some(Identity { cluster: cluster.to_owned(), node: NodeId(node.parse().ok()?) })
    };
    let known = read(lines).filter(|_| version == IDENTITY_VERSION);
    Ok(known.ok_or(damaged)?)
}

/// The version, and the lines between the first and the last, if the checksum is right.
fn verified_identity(text: &str) -> Option<(u64, &str)> {
    let (body, check) = text.strip_suffix('\n')?.rsplit_once("\ncrc32c ")?;
    let checked = text.get(..=body.len())?;
    if u32::from_str_radix(check, 16).ok()? != crc32c::crc32c(checked.as_bytes()) {
        return None;
    }
    let (version, lines) = body.strip_prefix(IDENTITY_HEADER)?.strip_prefix(' ')?.split_once('\n')?;
    Some((version.parse().ok()?, lines))
}

fn write_identity(root: &Path, cluster: &str, node: NodeId) -> io::Result<()> {
    let body = format!("{IDENTITY_HEADER} {IDENTITY_VERSION}\ncluster {cluster}\nnode {node}\n");
    let text = format!("{body}crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
    assert_eq!(
        parse_identity(&text),
        Ok(Identity { cluster: cluster.to_owned(), node }),
        "an identity reads back as it was written"
    );
    let partial = root.join("identity.partial");
    let mut file = File::create(&partial)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&partial, root.join("identity"))?;
    File::open(root)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_claimed_again_by_its_own_node_after_it_was_released() {
        let dir = tempfile::tempdir().expect("temp dir");
        let first = DataDir::claim(dir.path(), "c", NodeId(1)).expect("new directory");
        drop(first);
        DataDir::claim(dir.path(), "c", NodeId(1)).expect("its own directory");
    }

    #[test]
    fn a_directory_in_use_or_of_somebody_else_is_refused_with_the_reason() {
        let dir = tempfile::tempdir().expect("temp dir");
        let held = DataDir::claim(dir.path(), "c", NodeId(1)).expect("new directory");
        let text = |cluster, node| {
            DataDir::claim(dir.path(), cluster, NodeId(node)).expect_err("refused").to_string()
        };
        assert!(text("c", 1).contains("in use by another process (id "));
        drop(held);
        assert!(text("d", 1).contains("belongs to cluster c"));
        assert!(text("c", 2).contains("belongs to node 1"));
    }

    #[test]
    fn a_damaged_or_missing_identity_beside_data_is_never_guessed() {
        let dir = tempfile::tempdir().expect("temp dir");
        drop(DataDir::claim(dir.path(), "c", NodeId(1)).expect("new directory"));
        let identity = dir.path().join("identity");
        let good = fs::read(&identity).expect("identity");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&identity, &bad).expect("write");
            let refused = DataDir::claim(dir.path(), "c", NodeId(1)).expect_err("damaged");
            assert!(refused.to_string().contains("identity"), "{refused}");
        }
        fs::remove_file(&identity).expect("remove");
        fs::create_dir(dir.path().join("groups")).expect("groups");
        let refused = DataDir::claim(dir.path(), "c", NodeId(1)).expect_err("no identity");
        assert!(refused.to_string().contains("no identity file"), "{refused}");
    }

    #[test]
    fn an_identity_of_a_newer_release_is_refused_by_name_and_stays() {
        let dir = tempfile::tempdir().expect("temp dir");
        drop(DataDir::claim(dir.path(), "c", NodeId(1)).expect("new directory"));
        let body = "ledgermq-identity 2\ncluster c\nzone a\nnode 1\n";
        let text = format!("{body}crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
        fs::write(dir.path().join("identity"), &text).expect("write");
        let refused = DataDir::claim(dir.path(), "c", NodeId(1)).expect_err("newer").to_string();
        assert!(refused.contains("identity version 2 was written by a newer release"), "{refused}");
        assert_eq!(fs::read_to_string(dir.path().join("identity")).expect("kept"), text);
    }

    #[test]
    fn setting_a_log_aside_keeps_the_logs_that_were_set_aside_before() {
        let dir = tempfile::tempdir().expect("temp dir");
        let data = DataDir::claim(dir.path(), "c", NodeId(1)).expect("new directory");
        let group = GroupId(3);
        for damaged in ["first", "second", "third"] {
            data.create_durably(&data.group_log(group)).expect("log");
            data.create_durably(&data.group_derived(group)).expect("derived");
            fs::write(data.group_log(group).join("superblock"), damaged).expect("write");
            let aside = data.set_aside(group, DAMAGED).expect("set aside");
            assert_eq!(fs::read_to_string(aside.join("superblock")).expect("kept"), damaged);
            assert!(!data.group_log(group).exists() && !data.group_derived(group).exists());
        }
        let kept = ["log.damaged", "log.damaged.2", "log.damaged.3"].map(|name| {
            fs::read_to_string(data.group_log(group).with_file_name(name).join("superblock")).expect("kept")
        });
        assert_eq!(kept, ["first", "second", "third"]);
    }

    #[test]
    fn a_linked_log_is_replaced_on_the_disk_that_the_link_points_to() {
        let (dir, large) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = DataDir::claim(dir.path(), "c", NodeId(1)).unwrap();
        let log = data.group_log(GroupId(1));
        data.create_durably(log.parent().unwrap()).unwrap();
        fs::create_dir(large.path().join("log")).unwrap();
        symlink(large.path().join("log"), &log).unwrap();
        for content in ["first", "second"] {
            fs::write(log.join("superblock"), content).unwrap();
            let aside = data.set_aside(GroupId(1), DAMAGED).unwrap();
            assert_eq!(fs::read_to_string(aside.join("superblock")).unwrap(), content);
            assert_eq!(fs::read_dir(&log).unwrap().count(), 0);
            assert!(log.canonicalize().unwrap().starts_with(large.path().canonicalize().unwrap()));
        }
    }

    #[test]
    fn a_path_that_cannot_be_a_directory_is_refused() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("file");
        fs::write(&file, b"").expect("write");
        let refused = DataDir::claim(&file.join("data"), "c", NodeId(1)).expect_err("a file");
        assert!(refused.to_string().contains("cannot be created"), "{refused}");
    }
}
