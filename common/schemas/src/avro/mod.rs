//! One Avro datum as JSON.

mod datum;
mod schema;
mod union;

use serde_avro_fast::schema::{RegularType, SchemaMut};

pub(crate) use self::schema::parse;
use crate::Decoded;
use crate::json::Json;
use crate::schema::{Framing, split_header};

pub(crate) fn decode(schema: &SchemaMut, body: &[u8], framing: Framing) -> Result<Decoded, String> {
    let decoded = match (split_header(body), framing) {
        (None, _) => datum::decode(schema, body),
        (Some((_, rest)), Framing::Confluent) => after_header(schema, rest),
        // A datum may begin with a zero byte too.
        (Some((_, rest)), Framing::Unknown) => match datum::decode(schema, body) {
            Ok(whole) if whole.problem.is_empty() => Ok(whole),
            whole => after_header(schema, rest).or_else(|reason| whole.map_err(|_| reason)),
        },
    };
    decoded.map_err(|reason| format!("the body cannot be decoded with the schema: {reason}"))
}

/// For the schema `"bytes"`, Confluent's serializers write the bytes without their length.
fn after_header(schema: &SchemaMut, rest: &[u8]) -> Result<Decoded, String> {
    if !matches!(schema.root().type_, RegularType::Bytes) || schema.root().logical_type.is_some() {
        return datum::decode(schema, rest);
    }
    let mut json = Json::default();
    json.bytes(rest)?;
    Ok(json.finish())
}
