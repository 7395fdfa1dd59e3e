//! Converts the body of a batch request to a record batch without decoding its messages (ADR 0065).
//!
//! The result is what [`incoming`](crate::incoming) and packing would give. There is none if the batch is invalid or
//! compressed, or if a message has no id or a property that the broker acts on.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::remoting_fields::{RemotingFields, is_reserved};
use ledgermq_edge::produce::record_batches::packing::is_worth_packing;
use ledgermq_edge::produce::record_batches::{Packer, PlainMessage};
use ledgermq_remoting::headers::SendRequest;
use ledgermq_remoting::record::{PROPERTIES_BYTES_MAX, Properties, SysFlag, batch};

use super::BATCH_MAX;
use crate::messages::IN_BATCH;
use crate::resends::IDEMPOTENT;

pub(super) struct Transcoded<'a> {
    pub packer: Packer,
    pub ids: Vec<&'a str>,
}

pub(super) fn transcode<'a>(header: &SendRequest, body: &'a [u8]) -> Option<Transcoded<'a>> {
    let count = batch::views(body).take(BATCH_MAX + 1).count();
    if count > BATCH_MAX
        || !is_worth_packing(count, body.len())
        || SysFlag(header.sys_flag).has(SysFlag::COMPRESSED)
        || header.reconsume_times.is_some_and(|times| times > 0)
    {
        return None;
    }
    let born_at = UnixMillis(u64::try_from(header.born_ms).ok()?);
    let flag = batch::views(body).next()??.flag;
    let sys_flag = (header.sys_flag & SysFlag::SEVERAL_TAGS) | IN_BATCH;
    let mut hidden = BTreeMap::new();
    RemotingFields { flag, sys_flag, ..RemotingFields::default() }.put_into(&mut hidden);

    let (mut packer, mut ids) = (Packer::with_capacity(body.len()), Vec::with_capacity(count));
    let mut message = PlainMessage::default();
    for view in batch::views(body) {
        let view = view?;
        if view.flag != flag
            || !(1..=MESSAGE_BODY_BYTES_MAX).contains(&view.body.len())
            || view.properties.len() >= PROPERTIES_BYTES_MAX
        {
            return None;
        }
        message.reset(born_at);
        message.body = view.body;
        message.user.extend(hidden.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let id = read_properties(str::from_utf8(view.properties).ok()?, &mut message)?;
        message.id = id;
        // The packer rejects an invalid id and an empty key.
        packer.push(&mut message)?;
        ids.push(id);
    }
    Some(Transcoded { packer, ids })
}

/// Returns the id.
fn read_properties<'a: 'm, 'm>(text: &'a str, message: &mut PlainMessage<'m>) -> Option<&'a str> {
    let mut id = None;
    for property in Properties::pairs(text) {
        match property? {
            (Properties::UNIQUE_KEY, value) => id = Some(value),
            (Properties::WAIT, "true") => {}
            (Properties::TAGS, tag) => message.tag = Some(tag),
            (Properties::KEYS, keys) if message.keys.is_empty() => message.keys.extend(keys.split(' ')),
            (Properties::SHARDING_KEY | IDEMPOTENT, _) => return None,
            (name, _) if is_reserved(name) => return None,
            user => message.user.push(user),
        }
    }
    id
}
