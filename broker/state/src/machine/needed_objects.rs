//! The objects on which a backup or an archive depends, found without applying its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::command::{Command, CommandError};
use crate::storage::evicted::Numbering;
use crate::storage::evicted::object::{EvictedObject, ObjectRef, ObjectStatus};

const COMMANDS: [&str; 4] = ["ReserveObjects", "EvictQueues", "MoveObjects", "ForgetObjects"];

/// Follows a log from its snapshot on. An object counts from its eviction until the log forgets it.
#[derive(Debug, Clone, Default)]
pub struct NeededObjects {
    next_number: u64,
    reserved: BTreeMap<u64, ObjectRef>,
    needed: BTreeMap<u64, ObjectRef>,
}

impl NeededObjects {
    pub fn iter(&self) -> impl Iterator<Item = &ObjectRef> {
        self.needed.values()
    }

    pub fn contains(&self, object: &ObjectRef) -> bool {
        self.needed.get(&object.number) == Some(object)
    }

    pub(crate) fn note_numbering(&mut self, numbering: &Numbering) {
        self.next_number = numbering.next;
    }

    /// The kept files of the snapshot have the returning objects below `returned_below`.
    pub(crate) fn note_object(&mut self, object: &EvictedObject, returned_below: u64) {
        let objects = match object.status {
            ObjectStatus::Reserved => &mut self.reserved,
            ObjectStatus::Returning if object.at.number < returned_below => return,
            ObjectStatus::Live | ObjectStatus::Returning => &mut self.needed,
            ObjectStatus::Unused => return,
        };
        objects.insert(object.at.number, ObjectRef::clone(&object.at));
    }

    /// Takes the next command of the log.
    pub fn follow(&mut self, encoded: &Bytes) -> Result<(), CommandError> {
        if !Command::required_level(encoded).is_some_and(|of| COMMANDS.contains(&of.command)) {
            return Ok(());
        }
        match Command::decode(encoded)?.1 {
            Command::ReserveObjects(reserve) => {
                let objects = reserve.refs(&Arc::new(reserve.location.clone()), self.next_number);
                self.reserved = objects.map(|object| (object.number, object)).collect();
                self.next_number += reserve.objects.len() as u64;
            }
            Command::EvictQueues(evict) => {
                self.needed.extend(evict.objects.iter().filter_map(|(of, _)| self.reserved.remove_entry(of)));
            }
            Command::MoveObjects(moved) => {
                let location = Arc::new(moved.location);
                for number in moved.numbers {
                    self.needed.entry(number).and_modify(|object| object.location = Arc::clone(&location));
                }
            }
            Command::ForgetObjects(forget) => {
                for number in forget.numbers {
                    self.needed.remove(&number);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
