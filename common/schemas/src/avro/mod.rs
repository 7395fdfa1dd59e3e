//! One Avro datum as JSON.

mod datum;
mod schema;
mod union;

use serde_avro_fast::schema::{RegularType, SchemaMut};

use crate::Decoded;
use crate::json::Json;
use crate::schema::{Framing, Schema, split_header};

pub(crate) fn decode(schema: &Schema, body: &[u8], framing: Framing) -> Result<Decoded, String> {
    let parsed = schema::parse(schema).map_err(|reason| format!("the schema is invalid: {reason}"))?;
    let decoded = match (split_header(body), framing) {
        (None, _) => datum::decode(&parsed, body),
        (Some((_, rest)), Framing::Confluent) => after_header(&parsed, rest),
        // A datum may begin with a zero byte too.
        (Some((_, rest)), Framing::Unknown) => match datum::decode(&parsed, body) {
            Ok(whole) if whole.problem.is_empty() => Ok(whole),
            whole => after_header(&parsed, rest).or_else(|reason| whole.map_err(|_| reason)),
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
