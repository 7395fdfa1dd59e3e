//! The sentences and numbers that stand for typed values on the wire.
//!
//! Released nodes and clients have no fields for these values, so their forms never change. No other module of a node
//! interprets them.
//!
//! | Value | Form |
//! |---|---|
//! | a full disk | TOO_MANY_REQUESTS, with `are nearly full` in the message |
//! | a quota's rule and delay | TOO_MANY_REQUESTS, with the text of [`Throttled`], which the SDK reads too |
//! | a [`Question`] | a send with one of the three greatest generations, which no topic has |
//! | a trace event | `what` and `detail` of a trace row |

#[cfg(test)]
mod tests;
mod trace;

use ledgermq_common::quota::Throttled;
use ledgermq_proto::peer::Status;

pub use self::trace::{read_event, read_event_number, write_event};
use crate::request::{Code, Purpose, Question, Refused};

/// Part of the message of every request that is rejected for lack of disk space.
const DISK_FULL: &str = "are nearly full";

const REPEATS_ONLY: u32 = u32::MAX;
const HAND_OVER: u32 = u32::MAX - 1;
const TAKE_BACK: u32 = u32::MAX - 2;

pub(super) const fn write_purpose(purpose: Purpose) -> u32 {
    match purpose {
        Purpose::Store { generation } => generation,
        Purpose::Ask(Question::RepeatsOnly) => REPEATS_ONLY,
        Purpose::Ask(Question::HandOver) => HAND_OVER,
        Purpose::Ask(Question::TakeBack) => TAKE_BACK,
    }
}

pub(super) const fn read_purpose(generation: u32) -> Purpose {
    match generation {
        REPEATS_ONLY => Purpose::Ask(Question::RepeatsOnly),
        HAND_OVER => Purpose::Ask(Question::HandOver),
        TAKE_BACK => Purpose::Ask(Question::TakeBack),
        generation => Purpose::Store { generation },
    }
}

pub(crate) fn write_disk_full(group: &str, advice: &str) -> String {
    format!("the disks of broker group {group} {DISK_FULL}: {advice}")
}

/// For the message of an overload that another node reports.
pub fn read_disk_full(message: &str) -> bool {
    message.contains(DISK_FULL)
}

pub(crate) fn write_throttled(throttled: &Throttled) -> String {
    throttled.to_string()
}

pub(super) fn write_refused(refused: &Refused) -> Status {
    Status { code: refused.code.number(), message: refused.message.clone() }
}

pub(super) fn read_refused(Status { code, message }: Status) -> Refused {
    let code = Code::from_number(code).unwrap_or(Code::InternalServerError);
    if code != Code::TooManyRequests {
        return Refused::new(code, message);
    }
    let (throttled, disk_full) = (Throttled::parse(&message).map(Box::new), read_disk_full(&message));
    Refused { code, message, throttled, disk_full }
}
