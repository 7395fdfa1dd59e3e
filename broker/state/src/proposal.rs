//! A command together with the type of its result.
//!
//! Both types have a constructor for each command, which is named like the variant of [`Command`] and is defined by the
//! dispatch table: `Typed::CreateTopic(body)` is a `Typed<TopicResult>`.

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;

use crate::answer::{Answer, Refusal};
use crate::command::Command;

/// A command whose result is a `T`.
#[derive(Debug, Clone)]
pub struct Typed<T> {
    command: Command,
    result: ResultOf<T>,
}

/// An encoded command whose result is a `T`. Its constructors take what `encode_append` and the like return.
#[derive(Debug, Clone)]
pub struct Proposal<T> {
    pub encoded: Bytes,
    pub result: ResultOf<T>,
}

/// Reads the result of one kind of command from the [`Answer`] of apply.
#[derive(Debug)]
pub struct ResultOf<T>(pub(crate) fn(Answer) -> Option<T>);

impl<T> Clone for ResultOf<T> {
    fn clone(&self) -> Self {
        Self(self.0)
    }
}

impl<T> ResultOf<T> {
    /// `None` for the answer to another kind of command.
    pub fn read(&self, answer: Answer) -> Option<Result<T, Refusal>> {
        match answer {
            Answer::Refused(refusal) => Some(Err(refusal)),
            answer => self.0(answer).map(Ok),
        }
    }
}

impl<T> Typed<T> {
    pub(crate) fn new(command: Command, result: fn(Answer) -> Option<T>) -> Self {
        Self { command, result: ResultOf(result) }
    }

    pub fn command(&self) -> &Command {
        &self.command
    }

    /// Stamps the command with the leader's clock.
    pub fn encode(&self, stamped_at: UnixMillis) -> Proposal<T> {
        Proposal { encoded: self.command.encode(stamped_at), result: self.result.clone() }
    }
}

/// Defines the constructors of one command.
macro_rules! constructors {
    ($kind:ident -> $result:ty, $take:expr) => {
        #[expect(non_snake_case, reason = "named like the variant of the command")]
        impl Typed<$result> {
            pub fn $kind(body: $crate::command::bodies::$kind) -> Self {
                Self::new(Command::$kind(body), $take)
            }
        }

        #[expect(non_snake_case, reason = "named like the variant of the command")]
        impl Proposal<$result> {
            pub fn $kind(encoded: bytes::Bytes) -> Self {
                debug_assert_eq!(
                    Command::required_level(&encoded).map(|of| of.command),
                    Some(stringify!($kind))
                );
                Self { encoded, result: $crate::proposal::ResultOf($take) }
            }
        }
    };
}
pub(crate) use constructors;

impl Proposal<Vec<Answer>> {
    /// For what `encode_steps` returns, which is of any kind of shared entry.
    pub fn shared(encoded: Bytes) -> Self {
        let steps = |answer| if let Answer::Steps(answers) = answer { Some(answers) } else { None };
        Self { encoded, result: ResultOf(steps) }
    }
}
