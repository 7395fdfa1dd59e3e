//! The commands that move messages to [objects in a bucket](crate::storage::evicted), and back. Their fields are encoded
//! in the order of the structs.

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::encoded_fields;
use crate::storage::evicted::object::{EvictedSection, Location, ObjectRef};
use crate::storage::kept::origins::Header;

/// Names objects before they are uploaded, so that the log knows every object that may be deleted. It ends the previous
/// reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReserveObjects {
    pub location: Location,
    /// The checksum and the length of each one's content.
    pub objects: Vec<(u64, u64)>,
    /// A part of their names.
    pub at: UnixMillis,
}

impl ReserveObjects {
    pub(crate) fn refs(
        &self,
        location: &Arc<Location>,
        first: u64,
    ) -> impl Iterator<Item = ObjectRef> + use<'_> {
        let location = Arc::clone(location);
        (first..).zip(&self.objects).map(move |(number, &(checksum, bytes))| ObjectRef {
            location: Arc::clone(&location),
            number,
            reserved_at: self.at,
            checksum,
            bytes,
        })
    }
}

/// What one object has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectContent {
    pub(crate) header: Header,
    /// Each with the `clean_end` that its queue's seal had when it was read.
    pub(crate) sections: Vec<(EvictedSection, u64)>,
}

/// The leader has read these reserved objects back, so every replica may delete its own copy of their messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictQueues {
    /// By their numbers, which ascend.
    pub objects: Vec<(u64, ObjectContent)>,
}

/// The leader has copied these objects to another location, and read them back there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveObjects {
    pub location: Location,
    pub numbers: Vec<u64>,
}

/// These unused objects were deleted, or belong to another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetObjects {
    pub numbers: Vec<u64>,
}

/// Every replica is to download the evicted messages into its kept files. No present object is ever deleted afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturnObjects {
    /// The command has no effect if an object with this number has been reserved meanwhile.
    pub next_number: u64,
}

encoded_fields!(ReserveObjects { location, objects, at });
encoded_fields!(ObjectContent { header, sections });
encoded_fields!(EvictQueues { objects });
encoded_fields!(MoveObjects { location, numbers });
encoded_fields!(ForgetObjects { numbers });
encoded_fields!(ReturnObjects { next_number });
