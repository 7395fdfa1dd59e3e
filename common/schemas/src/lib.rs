//! Shows Avro and Protobuf bodies as JSON, by a schema from a file or from a registry with Confluent's API.
//!
//! Producers write the bodies and the registry's schemas, so neither is trusted:
//!
//! | Bound | Value |
//! |---|---|
//! | a body | 256 KiB |
//! | its JSON | 1 MiB, nested 64 deep |
//! | a schema with its references or imports | 512 KiB in 32 parts |
//! | the requests to the registry for one body | 3 s |
//! | the schemas of one call for many bodies | 32 |
//! | bodies being decoded in a process | 1 |
//!
//! Every failure is a reason in [`Decoded::problem`], which callers show beside the raw bytes.

mod avro;
mod decoder;
mod json;
mod protobuf;
mod registry;
mod schema;
pub mod settings;

use std::collections::BTreeMap;

use futures_util::future::join_all;

use self::decoder::Source;
use self::registry::Registry;
pub use self::schema::{SchemaFile, split_header};
pub use self::settings::SchemasSection;

/// In memory, a well-known type of Protobuf can take 300 times its encoded size.
pub const BODY_BYTES_MAX: usize = 256 * 1024;
const SCHEMAS_PER_CALL_MAX: usize = 32;

/// A configuration key, its value, and why the file that it names cannot be used.
pub type UnusableFile = (&'static str, String, String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decoded {
    /// `avro`, `protobuf` or `json`; empty if the schema was not found.
    pub format: &'static str,
    /// `id 7`, or the name of the file. Empty if no schema applies to the body.
    pub schema: String,
    /// Empty if the body could not be decoded.
    pub json: String,
    /// Why `json` is empty, or what it lacks.
    pub problem: String,
}

/// The problem of a body that may as well be a number, or other bytes that begin with zero.
pub const NO_REGISTRY: &str =
    "the body begins like one of a schema registry, and schemas.registry is not set";

/// Where the schemas of topics come from.
#[derive(Default)]
pub struct Schemas {
    /// The error is the problem of every body that needs it.
    registry: Option<Result<Registry, String>>,
    files: BTreeMap<String, SchemaFile>,
}

impl Schemas {
    /// Opens the files that the section names, and fails if one is unusable. It does not contact the registry.
    pub fn load(section: &SchemasSection) -> Result<Self, UnusableFile> {
        let (schemas, unusable) = Self::open(section);
        unusable.into_iter().next().map_or(Ok(schemas), Err)
    }

    /// As [`Self::load`], but an unusable file only keeps the bodies that need it from being decoded.
    pub fn open(section: &SchemasSection) -> (Self, Vec<UnusableFile>) {
        let files: BTreeMap<_, _> = section.files().collect();
        let unusable = |file: &SchemaFile| Some(("schemas.files", file.to_string(), file.read().err()?));
        let mut unusable = Vec::from_iter(files.values().filter_map(unusable));
        let registry = Registry::load(section).map_err(|(key, value, reason)| {
            let problem = format!("{key} is unusable; correct it and restart the broker: {reason}");
            unusable.push((key, value, reason));
            problem
        });
        (Self { registry: registry.transpose(), files }, unusable)
    }

    /// The topics that have a file.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    pub fn has_registry(&self) -> bool {
        self.registry.is_some()
    }

    /// The file of the topic goes before the registry.
    pub async fn decode(&self, topic: &str, body: &[u8]) -> Decoded {
        let Some(wanted) = self.wanted(topic, body) else { return Decoded::default() };
        decode_one(self.source(wanted).await, body).await
    }

    /// Decodes the bodies of these topics in order, and returns what `keep` makes of each. Each schema is fetched and
    /// compiled once. It stops early after a quarter of a second or too many schemas, but never before the first body.
    pub async fn decode_many<T: Send + 'static>(
        &self,
        bodies: Vec<(&str, Vec<u8>)>,
        keep: impl FnMut(&[u8], Decoded) -> T + Send + 'static,
    ) -> Result<Vec<T>, String> {
        let (mut schemas, mut jobs) = (Vec::new(), Vec::new());
        for (topic, body) in bodies {
            let wanted = self.wanted(topic, &body);
            if let Some(new) = wanted.filter(|wanted| !schemas.contains(wanted)) {
                if schemas.len() == SCHEMAS_PER_CALL_MAX {
                    break;
                }
                schemas.push(new);
            }
            jobs.push((schemas.iter().position(|schema| Some(*schema) == wanted), body));
        }
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let sources = Vec::from_iter(schemas.into_iter().map(|wanted| self.source(wanted)));
        decoder::run(join_all(sources).await, jobs, keep).await
    }

    fn wanted(&self, topic: &str, body: &[u8]) -> Option<Wanted<'_>> {
        self.files.get(topic).map(Wanted::File).or_else(|| Some(Wanted::Id(split_header(body)?.0)))
    }

    async fn source(&self, wanted: Wanted<'_>) -> Source {
        match (wanted, &self.registry) {
            (Wanted::File(file), _) => Source::File(file.clone()),
            (Wanted::Id(id), Some(Ok(registry))) => Source::Registry(id, registry.fetch(id).await),
            (Wanted::Id(id), Some(Err(problem))) => Source::Registry(id, Err(problem.clone())),
            (Wanted::Id(id), None) => Source::Registry(id, Err(NO_REGISTRY.to_owned())),
        }
    }
}

/// The schema that a body needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted<'a> {
    File(&'a SchemaFile),
    Id(u32),
}

impl SchemaFile {
    /// Reads the file at each call. The body may have the header of a registry, whose schema id is ignored.
    pub async fn decode(&self, body: &[u8]) -> Decoded {
        decode_one(Source::File(self.clone()), body).await
    }
}

async fn decode_one(source: Source, body: &[u8]) -> Decoded {
    let decoded = decoder::run(vec![source], vec![(Some(0), body.to_vec())], |_, decoded| decoded).await;
    decoded.map_or_else(failed, |mut all| all.remove(0))
}

fn failed(problem: String) -> Decoded {
    Decoded { problem, ..Decoded::default() }
}
