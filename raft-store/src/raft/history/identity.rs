//! The identity of the group that a log belongs to (ADR 0077).
//!
//! The replica that creates a group draws the identity. Every other replica adopts it from the first vote or append
//! that is addressed to its replica id, and from then on rejects the requests of all other groups.
//!
//! Line 2 of the marker file `group-identity` has decimal numbers, separated by spaces: id, origin, recoveries,
//! time of the restore, time of creation, the ids of the founding members, and the CRC32C of the text before it.
//! The epoch follows from the log's term. A missing or damaged file is adopted again from the leader.

use std::io;

use ledgermq_common::NodeId;
use ledgermq_proto::raft::GroupIdentity;
use parking_lot::Mutex;
use tonic::Status;

use super::markers::Markers;
use crate::epoch;
use crate::offload::Offload;
use crate::store::LogStore;

const FILE_NAME: &str = "group-identity";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IdentityFile {
    pub(crate) identity: GroupIdentity,
    /// On the replica that was restored or recovered: the nodes that were to join it.
    pub(crate) founding_members: Vec<NodeId>,
}

impl IdentityFile {
    /// Blocks.
    pub(crate) fn read(markers: &Markers) -> io::Result<Option<Self>> {
        let Some(line) = markers.read(FILE_NAME)? else { return Ok(None) };
        let parsed = Self::parse(&line);
        if parsed.is_none() {
            let file = markers.path(FILE_NAME);
            tracing::warn!(file = %file.display(), "the group identity is damaged; adopting it from the leader");
        }
        Ok(parsed)
    }

    /// Durable on return. Blocks.
    pub(crate) fn write(&self, markers: &Markers) -> io::Result<()> {
        markers.write(FILE_NAME, &self.line())
    }

    fn line(&self) -> String {
        let GroupIdentity { id, origin, recoveries, restored_ms, created_ms, .. } = self.identity;
        let mut text = format!("{id} {origin} {recoveries} {restored_ms} {created_ms}");
        text.extend(self.founding_members.iter().map(|node| format!(" {node}")));
        format!("{text} {}", crc32c::crc32c(text.as_bytes()))
    }

    fn parse(line: &str) -> Option<Self> {
        let (text, checksum) = line.rsplit_once(' ')?;
        let numbers: Vec<u64> = text.split(' ').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let (&[id, origin, recoveries, restored_ms, created_ms], members) = numbers.split_first_chunk()?;
        (checksum.parse() == Ok(crc32c::crc32c(text.as_bytes()))).then(|| Self {
            identity: GroupIdentity { id, epoch: 0, origin, recoveries, restored_ms, created_ms },
            founding_members: members.iter().copied().map(NodeId).collect(),
        })
    }
}

/// The identity of an open replica.
pub(crate) struct OwnIdentity {
    store: LogStore,
    markers: Markers,
    offload: Offload,
    stored: Mutex<Option<GroupIdentity>>,
    pub(crate) founding_members: Vec<NodeId>,
    adopting: tokio::sync::Mutex<()>,
}

impl OwnIdentity {
    pub(super) async fn open(store: LogStore, markers: Markers, offload: Offload) -> io::Result<Self> {
        let files = markers.clone();
        // A blank log has promised nothing to the group that its file names.
        let file = offload.run(move || IdentityFile::read(&files)).await?.filter(|_| !store.is_blank());
        Ok(Self {
            store,
            markers,
            offload,
            stored: Mutex::new(file.as_ref().map(|file| file.identity)),
            founding_members: file.unwrap_or_default().founding_members,
            adopting: tokio::sync::Mutex::default(),
        })
    }

    /// `None` while the replica belongs to no group.
    pub(crate) fn get(&self) -> Option<GroupIdentity> {
        let stored = *self.stored.lock();
        let Some(vote) = self.store.read_vote() else { return stored };
        Some(GroupIdentity { epoch: vote.term / epoch::TERMS_PER_EPOCH, ..stored.unwrap_or_default() })
    }

    /// Rejects a request of another group.
    pub(crate) fn check(&self, sender: Option<GroupIdentity>) -> Result<(), Status> {
        match self.get().zip(sender) {
            Some((own, sender)) if own.differs_from(&sender) => Err(Status::failed_precondition(format!(
                "this replica has the group identity {own}, not {sender}"
            ))),
            _ => Ok(()),
        }
    }

    /// As [`Self::check`], and joins the sender's group, durably, unless the replica already has an identity.
    pub(crate) async fn adopt(&self, sender: Option<GroupIdentity>) -> Result<(), Status> {
        let is_new = |sender: &GroupIdentity| match *self.stored.lock() {
            Some(stored) => stored.id == 0 && sender.id != 0,
            None => true,
        };
        let Some(identity) = sender.filter(is_new) else { return self.check(sender) };
        let _one_at_a_time = self.adopting.lock().await;
        self.check(sender)?;
        if !is_new(&identity) {
            return Ok(());
        }
        if identity.id != 0 {
            let (file, markers) = (IdentityFile { identity, ..Default::default() }, self.markers.clone());
            if let Err(error) = self.offload.run(move || file.write(&markers)).await {
                let file = self.markers.path(FILE_NAME);
                tracing::warn!(file = %file.display(), %error, "failed to store the group identity");
                // An existing member must go on voting, also with a full disk.
                if self.store.is_blank() {
                    return Err(Status::unavailable(format!("failed to write {}: {error}", file.display())));
                }
            }
        }
        *self.stored.lock() = Some(identity);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::io::RealDisk;

    #[test]
    fn a_damaged_file_is_never_read_as_another_identity() {
        let identity =
            GroupIdentity { id: u64::MAX, epoch: 0, origin: 2, recoveries: 3, restored_ms: 4, created_ms: 5 };
        let file = IdentityFile { identity, founding_members: vec![NodeId(1), NodeId(7)] };
        let line = file.line();
        for at in 0..line.len() {
            assert_eq!(IdentityFile::parse(&line[..at]), None, "{at} bytes");
        }
        let directory = tempfile::tempdir().unwrap();
        let markers = Markers::in_directory(Arc::new(RealDisk), directory.path());
        file.write(&markers).unwrap();
        assert_eq!(IdentityFile::read(&markers).unwrap(), Some(file));
        let intact = std::fs::read(markers.path(FILE_NAME)).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(markers.path(FILE_NAME), damaged).unwrap();
            assert_eq!(IdentityFile::read(&markers).unwrap(), None, "bit {bit}");
        }
    }
}
