//! Decodes bodies on a thread of their own, and compiles each schema once for all of them.

use std::cell::OnceCell;
use std::time::{Duration, Instant};

use ledgermq_common::crash::guarded;
use serde_avro_fast::schema::SchemaMut;
use tokio::sync::{Semaphore, oneshot};

use crate::schema::{Format, Framing, Schema};
use crate::{BODY_BYTES_MAX, Decoded, SchemaFile, avro, failed, json, protobuf};

/// The schema parsers recurse as deeply as the bounds on a schema allow. Only the used part takes memory.
const STACK_BYTES: usize = 128 * 1024 * 1024;
const PROBLEM_CHARS_MAX: usize = 500;
/// After this time, no further body of a call is begun.
const TURN: Duration = Duration::from_millis(250);
const PANICKED: &str = "the decoder panicked; the log has the place";

static DECODING: Semaphore = Semaphore::const_new(1);

pub(crate) enum Source {
    File(SchemaFile),
    /// The schema id, and the registry's response.
    Registry(u32, Result<Schema, String>),
}

/// A body, and the index of its source if it has one.
pub(crate) type Job = (Option<usize>, Vec<u8>);

/// Returns what `keep` makes of each body, until the turn is over. The first body is always decoded.
///
/// The thread keeps the permit, so callers that give up cannot pile up threads.
pub(crate) async fn run<T: Send + 'static>(
    sources: Vec<Source>,
    jobs: Vec<Job>,
    mut keep: impl FnMut(&[u8], Decoded) -> T + Send + 'static,
) -> Result<Vec<T>, String> {
    let (permit, (sender, receiver)) = (DECODING.acquire().await, oneshot::channel());
    let thread = std::thread::Builder::new().name("decode".to_owned()).stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        let (_permit, ends, mut kept) = (permit, Instant::now() + TURN, Vec::new());
        let decoders =
            Vec::from_iter(sources.into_iter().map(|source| Decoder { source, compiled: OnceCell::new() }));
        for (source, body) in jobs {
            kept.push(keep(&body, source.map(|index| decoders[index].decode(&body)).unwrap_or_default()));
            if Instant::now() >= ends {
                break;
            }
        }
        let _ = sender.send(kept);
    });
    spawned.map_err(|error| format!("cannot start a thread for decoding: {error}"))?;
    receiver.await.map_err(|_| PANICKED.to_owned())
}

struct Decoder {
    source: Source,
    /// The error is the result for every body.
    compiled: OnceCell<Result<Compiled, Decoded>>,
}

enum Compiled {
    Avro(SchemaMut),
    Protobuf(protobuf::Compiled),
    Json,
}

impl Decoder {
    fn decode(&self, body: &[u8]) -> Decoded {
        let (schema, framing) = match &self.source {
            Source::File(file) => (file.name(), Framing::Unknown),
            Source::Registry(id, _) => (format!("id {id}"), Framing::Confluent),
        };
        let decoded =
            guarded(|| self.try_decode(body, framing)).unwrap_or_else(|_| failed(PANICKED.to_owned()));
        let printable = decoded.problem.chars().map(|letter| if letter.is_control() { ' ' } else { letter });
        let problem = printable.take(PROBLEM_CHARS_MAX).collect();
        Decoded { schema, problem, ..decoded }
    }

    fn try_decode(&self, body: &[u8], framing: Framing) -> Decoded {
        if body.len() > BODY_BYTES_MAX {
            return failed(format!(
                "the body has {} bytes; the limit for decoding is {BODY_BYTES_MAX}",
                body.len()
            ));
        }
        let (format, decoded) = match self.compiled.get_or_init(|| self.compile()) {
            Ok(Compiled::Avro(schema)) => (Format::Avro, avro::decode(schema, body, framing)),
            Ok(Compiled::Protobuf(schema)) => (Format::Protobuf, protobuf::decode(schema, body)),
            Ok(Compiled::Json) => (Format::Json, json::decode(body)),
            Err(failure) => return failure.clone(),
        };
        Decoded { format: format.name(), ..decoded.unwrap_or_else(failed) }
    }

    fn compile(&self) -> Result<Compiled, Decoded> {
        let schema = match &self.source {
            Source::File(file) => &file.read().map_err(failed)?,
            Source::Registry(_, fetched) => fetched.as_ref().map_err(|problem| failed(problem.clone()))?,
        };
        let compiled = match schema.format {
            Format::Avro => avro::parse(schema).map(Compiled::Avro),
            Format::Protobuf => protobuf::compile(schema).map(Compiled::Protobuf),
            Format::Json => Ok(Compiled::Json),
        };
        compiled.map_err(|reason| Decoded {
            format: schema.format.name(),
            ..failed(format!("the schema is invalid: {reason}"))
        })
    }
}
