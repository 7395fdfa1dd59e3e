//! Nodes and clients of release df06a8f exchange these messages with later releases, and logs store some of them.
//!
//! `released-df06a8f.txt` has a line for each message, enum and service of our packages, and never changes. A field is
//! `name=number:type`, with `*` if it is repeated and `?` if it is optional. A call is `name:request:response`, with
//! `*` for a stream.

use std::collections::BTreeSet;

use ledgermq_proto::FILE_DESCRIPTOR_SET;
use prost::Message as _;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

fn short(type_name: &str, is_repeated: bool) -> String {
    format!("{}{}", type_name.rsplit('.').next().unwrap_or_default(), if is_repeated { "*" } else { "" })
}

fn collect(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    found: &mut BTreeSet<String>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        for field in &message.field {
            let scalar = field.r#type().as_str_name().replace("TYPE_", "").to_lowercase();
            let kind = short(field.type_name.as_ref().unwrap_or(&scalar), field.label() == Label::Repeated);
            let optional = if field.proto3_optional() { "?" } else { "" };
            found.insert(format!("{name} {}={}:{kind}{optional}", field.name(), field.number()));
        }
        collect(&name, &message.nested_type, &message.enum_type, found);
    }
    for of in enums {
        let values = of.value.iter();
        found
            .extend(values.map(|value| format!("{scope}.{} {}={}", of.name(), value.name(), value.number())));
    }
}

#[test]
fn released_fields_values_and_calls_keep_their_names_numbers_and_types() {
    let mut found = BTreeSet::new();
    for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("descriptors").file {
        let Some(package) = file.package().strip_prefix("ledgermq.") else { continue };
        collect(package, &file.message_type, &file.enum_type, &mut found);
        for service in &file.service {
            for call in &service.method {
                let request = short(call.input_type(), call.client_streaming());
                let response = short(call.output_type(), call.server_streaming());
                found.insert(format!("{package}.{} {}:{request}:{response}", service.name(), call.name()));
            }
        }
    }
    let released = include_str!("released-df06a8f.txt").lines().flat_map(|line| {
        let (name, members) = line.split_once(' ').expect("a name and its members");
        members.split(' ').map(move |member| format!("{name} {member}"))
    });
    let changed = Vec::from_iter(released.filter(|member| !found.contains(member)));
    assert!(changed.is_empty(), "release df06a8f needs {changed:#?}");
}
