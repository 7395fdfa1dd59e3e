//! What an official SDK gets otherwise than others, because of what it does.
//!
//! An SDK is known by the header `x-mq-language`. A rule that concerns one kind of client only is applied
//! where that kind is known ([`crate::consumers`]).
//!
//! | SDK | What it does | What it gets |
//! |---|---|---|
//! | Node, C#, Rust | takes the first address of an endpoint, or fails on a second one | one address |
//! | Go | takes one of several names at random and waits 5 s for that broker, even a dead one; what is called IPv4 it tries one after the other, names too | lists of names, called IPv4 |
//! | Node, C#, Rust | receives no gRPC message above 4 MiB | a limit for bodies that leaves room for the rest of the message |
//! | Go, Java before 5.0.5 | says how long a receive waits only by its deadline, which is 3 s later | an answer 3 s before the deadline |
//! | Go, Rust | repeats a refused receive after 20 ms or 1 ms | refusals a second later |
//! | Node | knows exponential back-off only | that one |
//! | Node | passes over settings that come before it has all its routes, then waits 5 minutes for others | its settings several times |
//! | Node | takes the seconds of its waits for milliseconds, also where order is kept | one attempt where order is kept; the leader keeps the waits ([`crate::dead_letters`]) |
//! | Go, Node | goes on with the next message of a batch while one waits for its next attempt | one message at a time where order is kept |
//! | Go | lets the application of a push consumer choose how long a message is hidden | that wait; others the wait of their consumer group |
//! | Go | counts a poll of a push consumer that brought "no new message" as under way for ever, and `GracefulStop` waits for it | OK without messages |
//! | Go | repeats a refused change of that time for ever, and the message keeps its place in the cache | OK where no repeat could help |
//! | Python | repeats a send at once, also on a connection whose end gRPC has still to notice | six attempts; others three |
//! | Rust | LedgerMQ's SDK subscribes to lite topics with a simple consumer, perhaps after its first receive | such a consumer never reads a whole parent by default |
//! | Python | spells a lite topic that is added: sends its letters, each as a name | the letters put together |
//! | C++ | reads only zlib under the name gzip, and hands the application an empty body for real gzip | such a body decompressed |
//! | Rust | panics on a code it does not know | a known code of the same class |
//! | Java, Node, C# | calls a code it does not know "unsupported" | BAD_REQUEST |

use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_edge::request::ClientLanguage::{self, Cpp, DotNet, Go, Java, Node, Python, Rust};
use ledgermq_edge::request::Code;

/// Properties, names and digests of a message beside its body.
const ENVELOPE_BYTES_MAX: usize = 64 * 1024;

pub(crate) trait SdkRules {
    /// What producers are told. What others send may be larger, and this SDK cannot receive it.
    fn body_bytes_max(self) -> usize;
    fn send_attempts(self) -> i32;
    fn takes_one_address(self) -> bool;
    fn picks_one_of_several_names(self) -> bool;
    fn says_polling_time_by_deadline(self) -> bool;
    fn repeats_refused_receives_at_once(self) -> bool;
    fn knows_exponential_back_off_only(self) -> bool;
    fn passes_over_early_settings(self) -> bool;
    fn misreads_waits(self) -> bool;
    fn overtakes_failed_messages(self) -> bool;
    fn lets_applications_choose_waits(self) -> bool;
    fn loses_count_of_empty_polls(self) -> bool;
    fn repeats_refused_waits_for_ever(self) -> bool;
    fn spells_lite_topics(self) -> bool;
    fn subscribes_to_lite_topics_as_simple_consumer(self) -> bool;
    fn reads_only_zlib(self) -> bool;
    /// `code`, or one that the SDK knows.
    fn known_code(self, code: Code) -> Code;
}

impl SdkRules for ClientLanguage {
    fn body_bytes_max(self) -> usize {
        match self {
            Node | DotNet | Rust => MESSAGE_BODY_BYTES_MAX - ENVELOPE_BYTES_MAX,
            _ => MESSAGE_BODY_BYTES_MAX,
        }
    }

    fn send_attempts(self) -> i32 {
        if self == Python { 6 } else { 3 }
    }

    fn takes_one_address(self) -> bool {
        matches!(self, Node | DotNet | Rust)
    }

    fn picks_one_of_several_names(self) -> bool {
        self == Go
    }

    fn says_polling_time_by_deadline(self) -> bool {
        matches!(self, Go | Java)
    }

    fn repeats_refused_receives_at_once(self) -> bool {
        matches!(self, Go | Rust)
    }

    fn knows_exponential_back_off_only(self) -> bool {
        self == Node
    }

    fn passes_over_early_settings(self) -> bool {
        self == Node
    }

    fn misreads_waits(self) -> bool {
        self == Node
    }

    fn overtakes_failed_messages(self) -> bool {
        matches!(self, Go | Node)
    }

    fn lets_applications_choose_waits(self) -> bool {
        self == Go
    }

    fn loses_count_of_empty_polls(self) -> bool {
        self == Go
    }

    fn repeats_refused_waits_for_ever(self) -> bool {
        self == Go
    }

    fn subscribes_to_lite_topics_as_simple_consumer(self) -> bool {
        self == Self::Rust
    }

    fn spells_lite_topics(self) -> bool {
        self == Python
    }

    fn reads_only_zlib(self) -> bool {
        self == Cpp
    }

    fn known_code(self, code: Code) -> Code {
        match (self, code) {
            (Rust | Node | DotNet, Code::MessageBodyEmpty | Code::IllegalLiteTopic)
            | (Rust | Node | DotNet | Java, Code::IllegalOffset)
            | (Node | DotNet | Java, Code::PreconditionFailed) => Code::BadRequest,
            (Rust, Code::OffsetNotFound) => Code::NotFound,
            (Rust, Code::LiteTopicQuotaExceeded | Code::LiteSubscriptionQuotaExceeded) => {
                Code::TooManyRequests
            }
            (_, code) => code,
        }
    }
}
