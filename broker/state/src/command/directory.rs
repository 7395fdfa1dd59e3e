//! The commands of the directory (ADR 0083). The bodies are the fields in their order, except:
//!
//! | Kind | Body |
//! |---|---|
//! | `OperationStep` | the fence; the kind of a command u8, or 0 for none; the body of that command |

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::LogIndex;
use ledgermq_common::topic_config::Values;

use super::wire::FieldReader;
use super::{CatalogChange, Command, CommandError, Kind};
use crate::encoded::{Encoded, encoded_fields};

/// What an operation changes. One of the names is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub topic: String,
    pub consumer_group: String,
}

/// Skipped if the subject has an open operation, or if what the plan was made from has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginOperation {
    pub subject: Subject,
    /// Of the topic's entry; 0 if there is none.
    pub version: LogIndex,
    /// Of the list of broker groups.
    pub revision: u64,
    /// Only the edge reads it.
    pub plan: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteOperation {
    pub id: u64,
    /// The operation stays open if one of these was made from another version of its entry.
    pub changes: Vec<CatalogChange>,
    /// Why it was given up; empty if it succeeded.
    pub error: String,
    /// Later operations get greater ids. A recovered home group may have forgotten some that it gave out.
    pub newest_seen: u64,
}

/// As a command, it is skipped unless `revision` is the present one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupList {
    pub revision: u64,
    pub groups: Vec<GroupRecord>,
    pub imported: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    pub id: u32,
    pub name: String,
    /// A `ledgermq.admin.v1.GroupState`.
    pub state: u32,
}

/// Names a step of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fence {
    pub operation: u64,
    pub step: u32,
    /// Every operation with a lower id is complete.
    pub oldest_open: u64,
    pub subject: Subject,
    /// The broker groups of the topic after the operation.
    pub groups: Vec<u32>,
    /// For a topic that the step creates.
    pub settings: Values,
}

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

impl Fence {
    /// Makes a step of an encoded command that changes a topic or a consumer group. Others stay as they are.
    pub fn wrap(&self, encoded: Bytes) -> Bytes {
        match Command::decode(&encoded) {
            Ok((stamped_at, command)) if is_step(&command.kind()) => {
                let step = OperationStep { fence: self.clone(), command: Some(Box::new(command)) };
                Command::OperationStep(step).encode(stamped_at)
            }
            _ => encoded,
        }
    }
}

impl super::Body for OperationStep {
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

encoded_fields!(Subject { topic, consumer_group });
encoded_fields!(BeginOperation { subject, version, revision, plan });
encoded_fields!(CompleteOperation { id, changes, error, newest_seen });
encoded_fields!(GroupList { revision, groups, imported });
encoded_fields!(GroupRecord { id, name, state });
encoded_fields!(Fence { operation, step, oldest_open, subject, groups, settings });
