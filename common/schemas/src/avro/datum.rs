//! Reads Avro's binary encoding.
//!
//! The library's deserializer limits decimals to 96 bits, and stops at the first value that it rejects. Here such a
//! value is marked if its length is known. Nothing after a wrong length or branch can be found, so that ends the body.

use std::collections::BTreeMap;

use prost_reflect::prost::encoding::decode_varint;
use serde_avro_fast::schema::{LogicalType, RegularType, SchemaKey, SchemaMut, SchemaNode, Union};

use super::union::{Branches, Kind, branch_name, is_duration};
use crate::Decoded;
use crate::json::{Json, Written, decimal};

pub(super) fn decode(schema: &SchemaMut, bytes: &[u8]) -> Result<Decoded, String> {
    let mut reader = Reader { schema, input: Input(bytes), json: Json::default(), unions: BTreeMap::new() };
    reader.value(SchemaKey::root())?;
    match reader.input.0.len() {
        0 => Ok(reader.json.finish()),
        left => Err(format!("{left} bytes follow the value")),
    }
}

#[derive(Clone, Copy)]
struct Input<'b>(&'b [u8]);

impl<'b> Input<'b> {
    fn long(&mut self) -> Result<i64, String> {
        let zigzag = decode_varint(&mut self.0).map_err(|_| "a number is truncated or too long")?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn take(&mut self, length: usize) -> Result<&'b [u8], String> {
        let left = self.0.len();
        self.0.split_off(..length).ok_or_else(|| format!("a value has {length} bytes, and {left} are left"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        self.take(N)?.try_into().map_err(|_| "a value is truncated".to_owned())
    }

    /// The number of items in the next block of an array or a map. A negative one is followed by the block's size.
    fn block(&mut self) -> Result<u64, String> {
        let count = self.long()?;
        if count < 0 {
            self.long()?;
        }
        Ok(count.unsigned_abs())
    }

    fn with_length(&mut self) -> Result<&'b [u8], String> {
        let length = self.long()?;
        self.take(usize::try_from(length).map_err(|_| format!("a value has the length {length}"))?)
    }
}

struct Reader<'a> {
    schema: &'a SchemaMut,
    input: Input<'a>,
    json: Json,
    /// By the index of the union's node.
    unions: BTreeMap<usize, Branches<'a>>,
}

impl Reader<'_> {
    fn value(&mut self, key: SchemaKey) -> Written {
        let (node, start) = (&self.schema[key], self.input.0);
        match &node.type_ {
            RegularType::Null => self.json.value(&()),
            RegularType::Boolean => match self.input.array()? {
                [byte @ 0..=1] => self.json.value(&(byte == 1)),
                [byte] => self.undecoded(start, &format!("{byte} is not a boolean")),
            },
            RegularType::Int => match i32::try_from(self.input.long()?) {
                Ok(number) => self.json.value(&number),
                Err(_) => self.undecoded(start, "the int has more than 32 bits"),
            },
            RegularType::Long => self.json.value(&self.input.long()?),
            RegularType::Float => self.json.float(f32::from_le_bytes(self.input.array()?)),
            RegularType::Double => self.json.float(f64::from_le_bytes(self.input.array()?)),
            RegularType::Bytes => self.input.with_length().and_then(|bytes| self.bytes(node, bytes)),
            RegularType::Fixed(_) if is_duration(node) => self.duration(),
            RegularType::Fixed(fixed) => {
                self.input.take(fixed.size).and_then(|bytes| self.bytes(node, bytes))
            }
            RegularType::String => {
                let bytes = self.input.with_length()?;
                match std::str::from_utf8(bytes) {
                    Ok(text) => self.json.value(text),
                    Err(_) => self.json.undecoded(bytes, "the string is not UTF-8"),
                }
            }
            RegularType::Enum(of) => {
                let index = self.input.long()?;
                match usize::try_from(index).ok().and_then(|index| of.symbols.get(index)) {
                    Some(symbol) => self.json.value(symbol),
                    None => self.undecoded(start, &format!("the enum has no symbol {index}")),
                }
            }
            RegularType::Array(of) => self.blocks(["[", "]"], |reader| reader.value(of.items)),
            RegularType::Map(of) => self.blocks(["{", "}"], |reader| reader.entry(of.values)),
            RegularType::Union(union) => self.union(key, union),
            RegularType::Record(record) => {
                self.json.open("{")?;
                for field in &record.fields {
                    self.json.key(&field.name)?;
                    self.value(field.type_)?;
                }
                self.json.close("}")
            }
        }
    }

    /// Marks what was read since the input was `start`.
    fn undecoded(&mut self, start: &[u8], reason: &str) -> Written {
        self.json.undecoded(&start[..start.len() - self.input.0.len()], reason)
    }

    fn bytes(&mut self, node: &SchemaNode, bytes: &[u8]) -> Written {
        let digits = match (&node.logical_type, &node.type_) {
            (Some(LogicalType::Decimal(of)), _) => decimal(bytes, of.scale.into()),
            (Some(LogicalType::BigDecimal), RegularType::Bytes) => big_decimal(Input(bytes)),
            _ => return self.json.bytes(bytes),
        };
        match digits {
            Ok(digits) => self.json.value(&digits),
            Err(reason) => self.json.undecoded(bytes, &reason),
        }
    }

    fn duration(&mut self) -> Written {
        self.json.open("{")?;
        for name in ["months", "days", "milliseconds"] {
            self.json.key(name)?;
            self.json.value(&u32::from_le_bytes(self.input.array()?))?;
        }
        self.json.close("}")
    }

    /// Each item adds to the JSON, whose limit therefore bounds a count that the body does not back.
    fn blocks(&mut self, [open, close]: [&str; 2], item: impl Fn(&mut Self) -> Written) -> Written {
        self.json.open(open)?;
        loop {
            match self.input.block()? {
                0 => return self.json.close(close),
                count => (0..count).try_for_each(|_| item(self))?,
            }
        }
    }

    fn entry(&mut self, values: SchemaKey) -> Written {
        let key = self.input.with_length()?;
        match std::str::from_utf8(key) {
            Ok(key) => self.json.key(key)?,
            Err(_) => {
                self.json.key(&key.escape_ascii().to_string())?;
                self.json.report("the key is not UTF-8");
            }
        }
        self.value(values)
    }

    fn union(&mut self, key: SchemaKey, union: &Union) -> Written {
        let index = self.input.long()?;
        let branch = usize::try_from(index).ok().and_then(|index| union.variants.get(index));
        let branch = *branch.ok_or_else(|| format!("a union has no branch {index}"))?;
        let (node, mut ahead) = (&self.schema[branch], self.input);
        let is_finite = match node.type_ {
            RegularType::Float => f32::from_le_bytes(ahead.array()?).is_finite(),
            RegularType::Double => f64::from_le_bytes(ahead.array()?).is_finite(),
            _ => true,
        };
        let first_member = match &node.type_ {
            RegularType::Record(record) => record.fields.first().map(|field| field.name.as_bytes()),
            RegularType::Map(_) if ahead.block()? > 0 => Some(ahead.with_length()?),
            _ => None,
        };
        let branches = self.unions.entry(key.idx()).or_insert_with(|| Branches::of(self.schema, union));
        if !branches.is_ambiguous(Kind::of(node), is_finite, first_member) {
            return self.value(branch);
        }
        self.json.open("{")?;
        self.json.key(branch_name(node))?;
        self.value(branch)?;
        self.json.close("}")
    }
}

/// The value has its own scale.
fn big_decimal(mut input: Input<'_>) -> Result<String, String> {
    let (unscaled, scale) = (input.with_length()?, input.long()?);
    match input.0.len() {
        0 => decimal(unscaled, scale),
        left => Err(format!("{left} bytes follow the decimal")),
    }
}
