//! Compiles a Protobuf schema with its imports.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::FileDescriptor;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::built_in;
use crate::schema::{NAME_BYTES_MAX, Schema, name_too_long};

/// The name of the schema among its imports.
const ROOT: &str = "<schema>";

pub(crate) struct Compiled {
    pub file: FileDescriptor,
    /// The full names of the types that the compiler has added to `file` for its maps.
    pub map_entries: BTreeSet<String>,
    /// The full name of the configured message.
    pub message: Option<String>,
}

/// The imports of a file, except for Google's well-known types and Confluent's options.
pub(crate) fn imports(text: &str) -> Result<Vec<String>, String> {
    let is_needed =
        |name: &String| name != built_in::OPTIONS && GoogleFileResolver::new().open_file(name).is_err();
    Ok(parse(ROOT, text)?.dependency.into_iter().filter(is_needed).collect())
}

pub(crate) fn is_built_in(import: &str) -> bool {
    built_in::source(import).is_some()
}

pub(crate) fn compile(schema: &Schema) -> Result<Compiled, String> {
    let (mut files, mut map_entries) = (Files::default(), BTreeSet::new());
    for (name, text) in &schema.references {
        files.0.insert(name.clone(), parse(name, text)?);
    }
    let root = parse(ROOT, &schema.text)?;
    find_map_entries(root.package(), &root.message_type, &mut map_entries);
    files.0.insert(ROOT.to_owned(), root);
    let pool = Compiler::with_file_resolver(files).open_file(ROOT).map_err(invalid)?.descriptor_pool();
    let file = pool.get_file_by_name(ROOT).ok_or("it was not compiled")?;
    Ok(Compiled { file, map_entries, message: schema.message.clone() })
}

/// Some registries serve the entry types in the text. Their option is not interpreted yet, so they are not found.
fn find_map_entries(scope: &str, messages: &[DescriptorProto], found: &mut BTreeSet<String>) {
    for message in messages {
        let name =
            if scope.is_empty() { message.name().to_owned() } else { format!("{scope}.{}", message.name()) };
        find_map_entries(&name, &message.nested_type, found);
        if message.options.as_ref().is_some_and(|options| options.map_entry()) {
            found.insert(name);
        }
    }
}

/// Removes the custom options of a part of a schema. They do not affect decoding, and the compiler would recurse
/// through their values without a limit.
macro_rules! strip_options {
    ($parts:expr) => {
        for options in $parts.into_iter().filter_map(|part| part.options.as_mut()) {
            options.uninterpreted_option.retain(is_plain);
        }
    };
}

fn is_plain(option: &UninterpretedOption) -> bool {
    option.aggregate_value.is_none() && matches!(&option.name[..], [only] if !only.is_extension)
}

/// Returns only what decoding needs.
fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let mut file = File::from_source(name, text).map_err(invalid)?.file_descriptor_proto().clone();
    (file.options, file.service, file.source_code_info) = (None, Vec::new(), None);
    strip_options!(&mut file.extension);
    strip_types(file.package().len(), &mut file.message_type, &mut file.enum_type)?;
    Ok(file)
}

/// `scope_bytes` is the length of the package or the full name of the message that has these types.
fn strip_types(
    scope_bytes: usize,
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
) -> Result<(), String> {
    if scope_bytes > NAME_BYTES_MAX {
        return Err(name_too_long());
    }
    strip_options!(&mut *enums);
    strip_options!(enums.iter_mut().flat_map(|of| &mut of.value));
    strip_options!(&mut *messages);
    for message in messages {
        strip_options!(message.field.iter_mut().chain(&mut message.extension));
        strip_options!(&mut message.oneof_decl);
        strip_options!(&mut message.extension_range);
        strip_types(
            scope_bytes + 1 + message.name().len(),
            &mut message.nested_type,
            &mut message.enum_type,
        )?;
    }
    Ok(())
}

/// The debug form has the file, and the line of a syntax error.
fn invalid(error: protox::Error) -> String {
    format!("{error:?}")
}

/// An import never reaches the file system.
#[derive(Default)]
struct Files(BTreeMap<String, FileDescriptorProto>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match (self.0.get(name), built_in::source(name)) {
            (Some(file), _) => Ok(File::from_file_descriptor_proto(file.clone())),
            (None, Some(text)) => File::from_source(name, &text),
            (None, None) => GoogleFileResolver::new().open_file(name),
        }
    }
}
