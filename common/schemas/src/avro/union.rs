//! Which values of a union are shown with the name of their branch, as in `{"shop.Refund":{…}}`.
//!
//! A value stands alone if its kind of JSON tells the branch, as in `["null","string"]`.

use std::collections::{BTreeMap, BTreeSet};

use serde_avro_fast::schema::{LogicalType, RegularType, SchemaMut, SchemaNode, Union};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Null,
    Boolean,
    Integer,
    /// It has a point or an exponent.
    Fraction,
    String,
    Array,
    Object,
}

impl Kind {
    pub fn of(node: &SchemaNode) -> Self {
        match node.type_ {
            RegularType::Null => Self::Null,
            RegularType::Boolean => Self::Boolean,
            RegularType::Int | RegularType::Long => Self::Integer,
            RegularType::Float | RegularType::Double => Self::Fraction,
            RegularType::Fixed(_) if is_duration(node) => Self::Object,
            RegularType::Bytes | RegularType::String | RegularType::Enum(_) | RegularType::Fixed(_) => {
                Self::String
            }
            RegularType::Array(_) => Self::Array,
            RegularType::Map(_) | RegularType::Record(_) | RegularType::Union(_) => Self::Object,
        }
    }
}

pub(super) struct Branches<'s> {
    counts: BTreeMap<Kind, usize>,
    /// The names that can be shown.
    names: BTreeSet<&'s [u8]>,
}

impl<'s> Branches<'s> {
    pub fn of(schema: &'s SchemaMut, union: &Union) -> Self {
        let nodes = || union.variants.iter().map(|branch| &schema[*branch]);
        let mut branches = Self { counts: BTreeMap::new(), names: BTreeSet::new() };
        nodes().for_each(|node| *branches.counts.entry(Kind::of(node)).or_default() += 1);
        let named = nodes().filter(|node| branches.is_ambiguous(Kind::of(node), false, None));
        branches.names = named.map(|node| branch_name(node).as_bytes()).collect();
        // Once it has a name, an object can be mistaken for itself with its name.
        if !branches.names.is_empty() {
            let objects = nodes().filter(|node| Kind::of(node) == Kind::Object);
            branches.names.extend(objects.map(|node| branch_name(node).as_bytes()));
        }
        branches
    }

    /// A fraction that is not finite is shown as a string, and an object may begin like a value with its name.
    pub fn is_ambiguous(&self, kind: Kind, is_finite: bool, first_member: Option<&[u8]>) -> bool {
        self.counts.get(&kind).is_some_and(|count| *count > 1)
            || (kind == Kind::Fraction && !is_finite && self.counts.contains_key(&Kind::String))
            || first_member.is_some_and(|name| self.names.contains(name))
    }
}

/// As in Avro's own JSON encoding.
pub(super) fn branch_name(node: &SchemaNode) -> &str {
    match &node.type_ {
        RegularType::Null => "null",
        RegularType::Boolean => "boolean",
        RegularType::Int => "int",
        RegularType::Long => "long",
        RegularType::Float => "float",
        RegularType::Double => "double",
        RegularType::Bytes => "bytes",
        RegularType::String => "string",
        RegularType::Array(_) => "array",
        RegularType::Map(_) => "map",
        named => named.name().map_or("union", |name| name.fully_qualified_name()),
    }
}

pub(super) fn is_duration(node: &SchemaNode) -> bool {
    matches!((&node.type_, &node.logical_type), (RegularType::Fixed(fixed), Some(LogicalType::Duration)) if fixed.size == 12)
}
