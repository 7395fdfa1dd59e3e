//! What is proposed while the disks of a broker group are nearly full.
//!
//! | The log has room for | Taken |
//! |---|---|
//! | `storage.log_room_min_bytes` | everything |
//! | less | all but messages: leases, acknowledgements, offsets, ends of transactions need little |
//! | less than an eighth of it | what makes room: expiry, the release of the log, the retention of a topic, its end |
//! | less than a 64th | nothing: the entry of a new leader still fits, and a vote needs no room at all |
//!
//! The log is that of a majority, this leader's among them (`raft-store`, `group/room`). What is refused gets
//! TOO_MANY_REQUESTS: RocketMQ's clients wait before they try again after this code alone. Nothing is held
//! here: how long a disk stays full, nobody knows.

use ledgermq_edge::request::Refused;

use super::Kernel;

/// So much of the room messages leave is for what makes room.
const LAST_PART: u64 = 8;
/// ... and so much of it for elections.
const ELECTIONS_PART: u64 = 64;

impl Kernel {
    pub(crate) fn log_room_min_bytes(&self) -> u64 {
        self.settings.log_room_min_bytes
    }

    pub(crate) fn has_room_for_messages(&self) -> bool {
        self.group.room_bytes() >= self.settings.log_room_min_bytes
    }

    pub(crate) fn check_room_for_messages(&self) -> Result<(), Refused> {
        self.check_room(1, "messages")
    }

    /// For what takes little.
    pub(crate) fn check_room_for_little(&self) -> Result<(), Refused> {
        self.check_room(LAST_PART, "leases, acknowledgements and offsets")
    }

    pub(super) fn check_room_for_the_last(&self) -> Result<(), Refused> {
        self.check_room(ELECTIONS_PART, "entries that free space")
    }

    fn check_room(&self, part: u64, what: &str) -> Result<(), Refused> {
        let (room_bytes, min_bytes) = (self.group.room_bytes(), self.settings.log_room_min_bytes);
        if room_bytes >= min_bytes / part {
            return Ok(());
        }
        Err(Refused::disk_full(self.name.as_str(), &shortage(room_bytes, min_bytes, part, what)))
    }
}

fn shortage(room_bytes: u64, min_bytes: u64, part: u64, what: &str) -> String {
    let limit = match part {
        1 => "storage.log_room_min_bytes".to_owned(),
        part => format!("storage.log_room_min_bytes / {part}"),
    };
    format!(
        "its log has room for {room_bytes} bytes, and {what} are \
         taken from {} on ({limit}); free space on the disks, or keep messages for a shorter time \
         (ledgermq admin topic set TOPIC --retention 1h)",
        min_bytes / part
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_refused_reads_the_numbers_and_the_key_to_change() {
        let said = shortage(5, 6400, 1, "messages");
        assert!(
            said.contains("room for 5 bytes") && said.contains("from 6400 on (storage.log_room_min_bytes)"),
            "{said}"
        );
        let said = shortage(5, 6400, 8, "offsets");
        assert!(said.contains("offsets are taken from 800 on (storage.log_room_min_bytes / 8)"), "{said}");
    }
}
