//! `OperationStep`: the fence; the kind of a command u8, or 0 for none; the body of that command.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::Command;
use crate::directory::commands::operations::Fence;
use crate::encoding::encoded::Encoded;
use crate::encoding::header::{Body, CommandError, Kind};
use crate::encoding::wire::FieldReader;

/// Executes a command unless a later step on its subject has been applied, and stamps the topic.
#[derive(Debug, Clone, PartialEq)]
pub struct OperationStep {
    pub fence: Fence,
    pub command: Option<Box<Command>>,
}

/// Allowing another kind needs a feature level.
fn is_step(kind: &Kind) -> bool {
    use Kind::*;
    matches!(
        kind,
        CreateTopic | CreateConfiguredTopic | JoinTopic | UpdateTopic | ConfigureTopic | DeleteTopic
    ) || matches!(kind, SetTopicRetention | SetLiteTopic | PrepareGeneration | SetGroupAttributes | SetPops)
        || matches!(kind, CreateConsumerGroup | UpdateConsumerGroup | DeleteConsumerGroup)
}

impl Body for OperationStep {
    fn put(&self, out: &mut BytesMut) {
        Encoded::put(&self.fence, out);
        out.put_u8(self.command.as_ref().map_or(0, |command| command.kind() as u8));
        if let Some(command) = &self.command {
            command.put_body(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let fence = Encoded::read(reader, "fence")?;
        let command = match reader.u8("step kind")? {
            0 => None,
            number => {
                let kind =
                    Kind::from_number(number).filter(is_step).ok_or_else(|| reader.malformed("step kind"))?;
                Some(Box::new(Command::read_body(kind, reader)?))
            }
        };
        Ok(Self { fence, command })
    }
}

impl OperationStep {
    /// Makes a step of an encoded command that changes a topic or a consumer group. Others stay as they are.
    pub fn wrap(fence: &Fence, encoded: Bytes) -> Bytes {
        match Command::decode(&encoded) {
            Ok((stamped_at, command)) if is_step(&command.kind()) => {
                let step = Self { fence: fence.clone(), command: Some(Box::new(command)) };
                Command::OperationStep(step).encode(stamped_at)
            }
            _ => encoded,
        }
    }
}
