//! Typed headers: the ext fields of each call, declared once for reading and writing.
//!
//! ```
//! use ledgermq_remoting::headers::{Header, PullRequest};
//! use ledgermq_remoting::frame::Ext;
//!
//! let mut ext = Ext::default();
//! ext.set("consumerGroup", "billing");
//! let error = PullRequest::read(&ext).unwrap_err();
//! assert_eq!(error.to_string(), "topic is missing");
//! ```
//!
//! | Type | Read from | Written as |
//! |---|---|---|
//! | `String` | any text | itself |
//! | `i32`, `i64` | a decimal integer | the same |
//! | `bool` | `true` and `false` in any case; `1` and `0`, which the C++ core sends | `true`, `false` |
//! | `Option` of these | nothing, if the field is missing | nothing, if it is `None` |
//!
//! Fields that a header does not name are left alone, so several headers can be read from the same ext
//! fields. An answer of success carries every field that is no
//! `Option`: without one of them a Java client throws a null pointer error at its user.

mod admin;
mod consumer;
mod offsets;
mod pop;
mod producer;
mod query;

pub use self::admin::{
    AskConsumerRequest, CloneRequest, CounterRequest, DeleteGroupRequest, GroupPageAnswer, GroupPageRequest,
    GroupRequest, GroupTopicRequest, ProducerGroupRequest, ProgressRequest, ResetRequest, SettingsAnswer,
    TopicPageAnswer, TopicPageRequest, TopicRequest, UpdateTopicRequest,
};
pub use self::admin::{BrokerRequest, GroupForbiddenRequest, KvRequest};
pub use self::consumer::{ConsumerGroupRequest, PullAnswer, PullRequest, SendBackRequest, UnregisterRequest};
pub use self::offsets::{
    CommitOffsetRequest, GroupOffsetRequest, OffsetAnswer, OffsetByTimeRequest, QueueRequest, TimestampAnswer,
};
pub use self::pop::{
    AckRequest, ChangeInvisibleAnswer, ChangeInvisibleRequest, NotificationAnswer, NotificationRequest,
    PopAnswer, PopRequest,
};
pub use self::producer::{
    CheckTransactionRequest, EndTransactionRequest, PushReplyFields, RecallAnswer, RecallRequest,
    RouteRequest, SendAnswer, SendRequest,
};
pub use self::query::{QueryAnswer, QueryRequest, QueueIndexRequest, ResumeChecksRequest, ViewRequest};
use crate::FieldError;
use crate::frame::Ext;

/// How the fields of a send are called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    /// `producerGroup`: requests 10, 324 and 326.
    Words,
    /// `a`: requests 310, 320 and 325.
    Letters,
}

impl Names {
    /// The word where there is no letter.
    fn choose(self, word: &'static str, letter: &[&'static str]) -> &'static str {
        match (self, letter) {
            (Self::Letters, [letter]) => letter,
            _ => word,
        }
    }
}

/// The ext fields of one kind of request or answer.
pub trait Header: Sized {
    fn read_as(names: Names, ext: &Ext) -> Result<Self, FieldError>;
    fn write_as(&self, names: Names, ext: &mut Ext);

    fn read(ext: &Ext) -> Result<Self, FieldError> {
        Self::read_as(Names::Words, ext)
    }

    fn write(&self, ext: &mut Ext) {
        self.write_as(Names::Words, ext);
    }
}

/// Declares headers: `field: type = "name"`, and `/ "letter"` where sends have one.
macro_rules! headers {
    ($(
        $(#[$about:meta])*
        $header:ident {
            $($(#[$note:meta])* $field:ident: $type:ty = $word:literal $(/ $letter:literal)?),* $(,)?
        }
    )*) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct $header {
            $($(#[$note])* pub $field: $type,)*
        }

        impl $crate::headers::Header for $header {
            fn read_as(
                names: $crate::headers::Names,
                ext: &$crate::frame::Ext,
            ) -> Result<Self, $crate::FieldError> {
                Ok(Self {
                    $($field: $crate::headers::Field::read(names.choose($word, &[$($letter)?]), ext)?,)*
                })
            }

            fn write_as(&self, names: $crate::headers::Names, ext: &mut $crate::frame::Ext) {
                $($crate::headers::Field::write(&self.$field, names.choose($word, &[$($letter)?]), ext);)*
            }
        }
    )*};
}
use headers;

/// What a field of a header may be.
trait Field: Sized {
    fn read(name: &'static str, ext: &Ext) -> Result<Self, FieldError>;
    fn write(&self, name: &'static str, ext: &mut Ext);
}

/// What one text holds.
trait Scalar: Sized {
    const WANTED: &'static str;
    fn parse(text: &str) -> Option<Self>;
    fn put(&self, name: &str, ext: &mut Ext);
}

impl Scalar for String {
    const WANTED: &'static str = "a text";
    fn parse(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
    fn put(&self, name: &str, ext: &mut Ext) {
        ext.set(name, self);
    }
}

impl Scalar for i32 {
    const WANTED: &'static str = "an integer of 32 bits";
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
    fn put(&self, name: &str, ext: &mut Ext) {
        ext.set(name, itoa::Buffer::new().format(*self));
    }
}

impl Scalar for i64 {
    const WANTED: &'static str = "an integer of 64 bits";
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
    fn put(&self, name: &str, ext: &mut Ext) {
        ext.set(name, itoa::Buffer::new().format(*self));
    }
}

impl Scalar for bool {
    const WANTED: &'static str = "true or false";
    fn parse(text: &str) -> Option<Self> {
        let is = |word: &str, digit: &str| text == digit || text.eq_ignore_ascii_case(word);
        if is("true", "1") { Some(true) } else { is("false", "0").then_some(false) }
    }
    fn put(&self, name: &str, ext: &mut Ext) {
        ext.set(name, if *self { "true" } else { "false" });
    }
}

impl<S: Scalar> Field for Option<S> {
    fn read(name: &'static str, ext: &Ext) -> Result<Self, FieldError> {
        let Some(text) = ext.get(name) else { return Ok(None) };
        S::parse(text).map(Some).ok_or_else(|| FieldError::malformed(name, text, S::WANTED))
    }

    fn write(&self, name: &'static str, ext: &mut Ext) {
        if let Some(value) = self {
            value.put(name, ext);
        }
    }
}

macro_rules! required {
    ($($scalar:ty),*) => {$(
        impl Field for $scalar {
            fn read(name: &'static str, ext: &Ext) -> Result<Self, FieldError> {
                Option::<$scalar>::read(name, ext)?.ok_or(FieldError::Missing { field: name })
            }

            fn write(&self, name: &'static str, ext: &mut Ext) {
                self.put(name, ext);
            }
        }
    )*};
}

required!(String, i32, i64, bool);
