//! One Protobuf message in its canonical JSON, with the field names of the schema.

mod built_in;
mod fields;
mod header;
mod message;
mod schema;

use ledgermq_common::names::excerpt;

pub(crate) use self::schema::{Compiled, compile, imports, is_built_in};
use crate::Decoded;
use crate::json::Json;
use crate::schema::split_header;

/// The JSON begins with `@type` if the header names another type than the first.
pub(crate) fn decode(compiled: &Compiled, body: &[u8]) -> Result<Decoded, String> {
    let first = compiled.file.messages().next();
    let configured = compiled.message.as_ref().map(|name| {
        let found = compiled.file.parent_pool().get_message_by_name(name);
        found.ok_or_else(|| format!("the schema has no message {}; give its full name", excerpt(name)))
    });
    let (configured, mut json) = (configured.transpose()?, Json::default());
    // No message begins with a zero byte, which would be the field number 0.
    let (named, payload) = match split_header(body) {
        Some((_, mut rest)) => (header::named_type(compiled, &mut rest), rest),
        None => (None, body),
    };
    let of = match (&configured, &named) {
        (Some(configured), _) => Some(configured),
        (None, Some(named)) => Some(&named.of),
        (None, None) => first.as_ref().filter(|_| payload.len() == body.len()),
    };
    let of = of.ok_or("the schema has no message of the type that the body names")?;
    match &named {
        Some(named) if named.of != *of && named.rival.as_ref() != Some(of) => json.report(&format!(
            "the body's header names {} in this file, and it is shown as the configured type",
            excerpt(named.of.full_name())
        )),
        Some(header::Named { rival: Some(rival), .. }) if configured.is_none() => json.report(&format!(
            "the type may be {} instead: serializers differ in whether they count maps as nested types",
            excerpt(rival.full_name())
        )),
        _ => {}
    }
    let is_implied = configured.is_some() || Some(of) == first.as_ref();
    message::decode(of, !is_implied, payload, json)
        .map_err(|reason| format!("the body cannot be decoded as {}: {reason}", excerpt(of.full_name())))
}
