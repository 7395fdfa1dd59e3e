//! `ChangeQuota`: the audit event, the key of the rule, and a list with its new limits, or an empty list to delete it.
//!
//! | Part | Bytes |
//! |---|---|
//! | key | direction u8, scope u8, name text |
//! | limits | messages per second u64, bytes per second u64, mode u8, burst in ms u32, longest wait in ms u32 |

use bytes::BytesMut;
use ledgermq_common::quota::{QuotaKey, QuotaLimits};

use super::users::AuditedAction;
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeQuota {
    pub action: AuditedAction,
    pub key: QuotaKey,
    /// `None` deletes the rule.
    pub limits: Option<QuotaLimits>,
}

encoded_fields!(QuotaKey { direction, scope, name });
encoded_fields!(QuotaLimits { messages_per_second, bytes_per_second, mode, burst_ms, max_wait_ms });

impl Encoded for ChangeQuota {
    fn put(&self, out: &mut BytesMut) {
        self.action.put(out);
        self.key.put(out);
        Vec::from_iter(self.limits).put(out);
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let (action, key) = (Encoded::read(reader, "action")?, Encoded::read(reader, "key")?);
        let limits: Vec<QuotaLimits> = Encoded::read(reader, "limits")?;
        if limits.len() > 1 {
            return Err(reader.malformed("limits"));
        }
        Ok(Self { action, key, limits: limits.first().copied() })
    }
}
