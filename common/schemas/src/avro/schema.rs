//! Parses an Avro schema with its references.

use std::collections::BTreeMap;

use serde_avro_fast::schema::{RegularType, SchemaMut};
use serde_json::Value;

use crate::schema::{NAME_BYTES_MAX, Schema, name_too_long};

/// The fields of all records, with each field that is itself a record replaced by its own fields.
const EXPANDED_FIELDS_MAX: usize = 100_000;

pub(crate) fn parse(schema: &Schema) -> Result<SchemaMut, String> {
    let (mut records, mut texts) = (Records::default(), Vec::new());
    for text in schema.texts() {
        let mut of = serde_json::from_str(text).map_err(|error| error.to_string())?;
        records.add(&of, "")?;
        add_default_scales(&mut of);
        texts.push(of.to_string());
    }
    records.check_expansion()?;
    let parsed = SchemaMut::from_schemata(&texts[0], &texts[1..]).map_err(|error| error.to_string())?;
    let is_union = |key: &_| matches!(parsed[*key].type_, RegularType::Union(_));
    let has_union = |of: &_| matches!(of, RegularType::Union(union) if union.variants.iter().any(is_union));
    if parsed.nodes().iter().any(|node| has_union(&node.type_)) {
        return Err("a union contains a union".to_owned());
    }
    Ok(parsed)
}

/// The scale of a decimal is optional, but the parser requires it.
fn add_default_scales(of: &mut Value) {
    match of {
        Value::Array(items) => items.iter_mut().for_each(add_default_scales),
        Value::Object(members) => {
            if members.get("logicalType").is_some_and(|name| name == "decimal") {
                members.entry("scale").or_insert(0.into());
            }
            members.values_mut().for_each(add_default_scales);
        }
        _ => {}
    }
}

/// The types of the fields of each record, by full name. The parser follows every path through them to find cycles,
/// which takes exponential time if each record has two fields of the previous one.
#[derive(Default)]
struct Records(BTreeMap<String, Vec<String>>);

impl Records {
    /// Adds the records that a type defines. Returns its full name if it may be a record.
    fn add(&mut self, of: &Value, namespace: &str) -> Result<Option<String>, String> {
        let full_name = |name: &str, namespace: &str| {
            let name = if name.contains('.') { name.to_owned() } else { format!("{namespace}.{name}") };
            if name.len() > NAME_BYTES_MAX { Err(name_too_long()) } else { Ok(name) }
        };
        match (of, of["name"].as_str(), of["fields"].as_array()) {
            (Value::String(name), ..) => full_name(name, namespace).map(Some),
            (_, Some(name), Some(fields)) if of["type"] == "record" => {
                let name = full_name(name, of["namespace"].as_str().unwrap_or(namespace))?;
                let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
                for field in fields {
                    let of_field = self.add(&field["type"], namespace)?;
                    self.0.entry(name.clone()).or_default().extend(of_field);
                }
                Ok(Some(name))
            }
            (Value::Array(union), ..) => {
                union.iter().try_for_each(|of| self.add(of, namespace).map(drop)).map(|()| None)
            }
            (Value::Object(_), ..) => {
                self.add(&of["items"], namespace)?;
                self.add(&of["values"], namespace)?;
                self.add(&of["type"], namespace)
            }
            _ => Ok(None),
        }
    }

    fn check_expansion(&self) -> Result<(), String> {
        let (mut open, mut fields) = (Vec::from_iter(self.0.keys()), 0);
        while let Some(types) = open.pop().map(|name| self.0.get(name).map_or(&[][..], Vec::as_slice)) {
            fields += types.len();
            if fields > EXPANDED_FIELDS_MAX {
                return Err(format!(
                    "a record contains itself, or all expand to more than {EXPANDED_FIELDS_MAX} fields"
                ));
            }
            open.extend(types);
        }
        Ok(())
    }
}
