//! What a client reads of a refusal: the code its SDK knows, and why.

use ledgermq_edge::request::{ClientLanguage, Refused};
use ledgermq_proto::rocketmq::Status;

use crate::sdk_rules::SdkRules as _;

/// The status for a client in `language`.
pub(crate) fn refused_status(refused: Refused, language: ClientLanguage) -> Status {
    Status { code: language.known_code(refused.code).number(), message: refused.message }
}
