//! Leases and acknowledgements of several consumers, and publishes of several devices, in one log entry.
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

use super::wire::{FieldReader, put_count};
use super::{Body, Command, CommandError, HEADER_BYTES, KIND_AT, Kind, put_header};

#[derive(Debug, Clone, PartialEq)]
pub struct DeliverySteps {
    pub steps: Vec<Command>,
}

fn step_kind(number: u8) -> Option<Kind> {
    Kind::from_number(number).filter(|kind| {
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
    })
}

/// Encodes one entry from commands that [`Command::encode`] has encoded. Their own stamps are dropped.
pub fn encode_delivery_steps(stamped_at: UnixMillis, steps: &[Bytes]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + steps.iter().map(Bytes::len).sum::<usize>());
    put_header(&mut out, Kind::DeliverySteps, stamped_at);
    put_count(&mut out, steps.len());
    for step in steps {
        let kind = step_kind(step[KIND_AT]).expect("only some kinds of commands share an entry");
        out.put_u8(kind as u8);
        out.put_slice(&step[HEADER_BYTES..]);
    }
    out.freeze()
}

impl Body for DeliverySteps {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.steps.len());
        for step in &self.steps {
            out.put_u8(step.kind() as u8);
            step.put_body(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let mut steps = Vec::new();
        for _ in 0..reader.u32("steps")? {
            let kind = step_kind(reader.u8("step kind")?).ok_or_else(|| reader.malformed("step kind"))?;
            steps.push(Command::read_body(kind, reader)?);
        }
        Ok(Self { steps })
    }
}
