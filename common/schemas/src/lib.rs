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
//! | bodies being decoded in a process | 1 |
//!
//! Every failure is a reason in [`Decoded::problem`], which callers show beside the raw bytes.

mod avro;
mod json;
mod protobuf;
mod registry;
mod schema;
pub mod settings;

use std::collections::BTreeMap;

use ledgermq_common::crash::guarded;
use tokio::sync::{Semaphore, oneshot};

use self::registry::Registry;
pub use self::schema::SchemaFile;
use self::schema::{Format, Framing, Schema};
pub use self::settings::SchemasSection;

/// In memory, a well-known type of Protobuf can take 300 times its encoded size.
pub const BODY_BYTES_MAX: usize = 256 * 1024;
/// The schema parsers recurse as deeply as the bounds on a schema allow. Only the used part takes memory.
const STACK_BYTES: usize = 128 * 1024 * 1024;
const PROBLEM_CHARS_MAX: usize = 500;

static DECODING: Semaphore = Semaphore::const_new(1);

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

    /// The file of the topic goes before the registry.
    pub async fn decode(&self, topic: &str, body: &[u8]) -> Decoded {
        if let Some(file) = self.files.get(topic) {
            return file.decode(body).await;
        }
        let Some((id, _)) = schema::split_header(body) else { return Decoded::default() };
        let schema = match &self.registry {
            Some(Ok(registry)) => registry.fetch(id).await,
            Some(Err(problem)) => Err(problem.clone()),
            None => Err(NO_REGISTRY.to_owned()),
        };
        decode(format!("id {id}"), body, Framing::Confluent, move || schema).await
    }
}

impl SchemaFile {
    /// Reads the file at each call. The body may have the header of a registry, whose schema id is ignored.
    pub async fn decode(&self, body: &[u8]) -> Decoded {
        let file = self.clone();
        decode(self.name(), body, Framing::Unknown, move || file.read()).await
    }
}

async fn decode(
    name: String,
    body: &[u8],
    framing: Framing,
    schema: impl FnOnce() -> Result<Schema, String> + Send + 'static,
) -> Decoded {
    let mut decoded = if body.len() > BODY_BYTES_MAX {
        failed(format!("the body has {} bytes; the limit for decoding is {BODY_BYTES_MAX}", body.len()))
    } else {
        let body = body.to_vec();
        on_own_thread(move || schema().map_or_else(failed, |schema| with_schema(&schema, &body, framing)))
            .await
    };
    let printable = decoded.problem.chars().map(|letter| if letter.is_control() { ' ' } else { letter });
    decoded.problem = printable.take(PROBLEM_CHARS_MAX).collect();
    Decoded { schema: name, ..decoded }
}

fn with_schema(schema: &Schema, body: &[u8], framing: Framing) -> Decoded {
    let decoded = match schema.format {
        Format::Avro => avro::decode(schema, body, framing),
        Format::Protobuf => protobuf::decode(schema, body),
        Format::Json => json::decode(body),
    };
    Decoded { format: schema.format.name(), ..decoded.unwrap_or_else(failed) }
}

/// The thread keeps the permit, so callers that give up cannot pile up threads.
async fn on_own_thread(work: impl FnOnce() -> Decoded + Send + 'static) -> Decoded {
    let (permit, (sender, receiver)) = (DECODING.acquire().await, oneshot::channel());
    let thread = std::thread::Builder::new().name("decode".to_owned()).stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        let _permit = permit;
        if let Ok(decoded) = guarded(work) {
            let _ = sender.send(decoded);
        }
    });
    match spawned {
        Ok(_) => receiver
            .await
            .unwrap_or_else(|_| failed("the decoder panicked; the log has the place".to_owned())),
        Err(error) => failed(format!("cannot start a thread for decoding: {error}")),
    }
}

fn failed(problem: String) -> Decoded {
    Decoded { problem, ..Decoded::default() }
}
