//! Sends, leases, acknowledgements, publishes of devices and ends of transactions in one log entry.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | number of steps |
//! | 1 | for each step: the kind of its command |
//! | … | and the body of that command |
//!
//! Apply executes the steps in order at the log time of the entry, exactly as if each were an entry of its own. A
//! rejected step does not affect the others. Only commands that are not identified by their log index can be
//! steps; allowing another kind requires a new command number. The position of a record is counted from the start of
//! the entry.

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;

use super::Command;
use crate::encoding::header::{Body, CommandError, HEADER_BYTES, KIND_AT, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};

#[derive(Debug, Clone, PartialEq)]
pub struct DeliverySteps {
    pub steps: Vec<Command>,
}

/// Like [`DeliverySteps`], and a step may also end a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedSteps {
    pub steps: Vec<Command>,
}

/// Like [`SharedSteps`], and a step may also store normal or FIFO messages.
#[derive(Debug, Clone, PartialEq)]
pub struct SendSteps {
    pub steps: Vec<Command>,
}

impl Command {
    /// The steps of a shared entry. Any other command is its own only step.
    pub fn steps(&self) -> &[Self] {
        match self {
            Self::DeliverySteps(DeliverySteps { steps })
            | Self::SharedSteps(SharedSteps { steps })
            | Self::SendSteps(SendSteps { steps }) => steps,
            alone => std::slice::from_ref(alone),
        }
    }
}

fn is_delivery_step(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::LeaseMessages
            | Kind::LeaseInOrder
            | Kind::AckMessages
            | Kind::ChangeInvisible
            | Kind::DetachLease
            | Kind::SuspendDelivery
            | Kind::PublishFromDevice
    )
}

fn is_shared_step(kind: Kind) -> bool {
    is_delivery_step(kind) || kind == Kind::EndTransaction
}

fn is_send_step(kind: Kind) -> bool {
    is_shared_step(kind) || matches!(kind, Kind::AppendMessages | Kind::AppendInOrder)
}

/// Encodes one entry from commands that [`Command::encode`] has encoded. Their own stamps are dropped. The entry is of
/// the oldest kind that takes them all.
pub fn encode_steps(stamped_at: UnixMillis, steps: &[Bytes]) -> Bytes {
    let kind_of = |step: &Bytes| {
        let kind = Kind::from_number(step[KIND_AT]).filter(|kind| is_send_step(*kind));
        kind.expect("only some kinds of commands share an entry")
    };
    let takes_all = |is_step: fn(Kind) -> bool| steps.iter().all(|step| is_step(kind_of(step)));
    let kind = if takes_all(is_delivery_step) {
        Kind::DeliverySteps
    } else if takes_all(is_shared_step) {
        Kind::SharedSteps
    } else {
        Kind::SendSteps
    };
    let mut out = BytesMut::with_capacity(HEADER_BYTES + steps.iter().map(Bytes::len).sum::<usize>());
    put_header(&mut out, kind, stamped_at);
    put_count(&mut out, steps.len());
    for step in steps {
        out.put_u8(kind_of(step) as u8);
        out.put_slice(&step[HEADER_BYTES..]);
    }
    out.freeze()
}

fn put_steps(steps: &[Command], out: &mut BytesMut) {
    put_count(out, steps.len());
    for step in steps {
        out.put_u8(step.kind() as u8);
        step.put_body(out);
    }
}

fn read_steps(reader: &mut FieldReader<'_>, is_step: fn(Kind) -> bool) -> Result<Vec<Command>, CommandError> {
    let mut steps = Vec::new();
    for _ in 0..reader.u32("steps")? {
        let kind = Kind::from_number(reader.u8("step kind")?).filter(|kind| is_step(*kind));
        let kind = kind.ok_or_else(|| reader.malformed("step kind"))?;
        steps.push(Command::read_body(kind, reader)?);
    }
    Ok(steps)
}

impl Body for DeliverySteps {
    fn put(&self, out: &mut BytesMut) {
        put_steps(&self.steps, out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        Ok(Self { steps: read_steps(reader, is_delivery_step)? })
    }
}

impl Body for SharedSteps {
    fn put(&self, out: &mut BytesMut) {
        put_steps(&self.steps, out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        Ok(Self { steps: read_steps(reader, is_shared_step)? })
    }
}

impl Body for SendSteps {
    fn put(&self, out: &mut BytesMut) {
        put_steps(&self.steps, out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        Ok(Self { steps: read_steps(reader, is_send_step)? })
    }
}
