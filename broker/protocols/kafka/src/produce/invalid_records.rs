//! Names the records for which a batch is rejected (KIP-467). Clients tell the application that the others are valid.
//!
//! A validation stops at the first invalid record, and a leader names none. So a rejected batch is read once more.

use ledgermq_edge::request::Code;
use ledgermq_edge::request::records::BatchRejection;
use ledgermq_kafka::{BatchIndexAndErrorMessage, ErrorCode};
use ledgermq_records::{Batch, Record};

use super::Rejection;
use super::rules::Rules;
use crate::Front;
use crate::limits::{EXPLAINED_RECORDS_MAX, NAMED_RECORDS_MAX};

/// The rules that a leader has found broken, if it has rejected a batch for some of its records.
pub(super) fn broken_rules(rejection: &BatchRejection) -> Option<Rules> {
    matches!(rejection, BatchRejection::Refused(refused) if refused.code == Code::IllegalMessageKey)
        .then(Rules::of_keys)
}

/// Returns `rejection` itself if the records cannot be read.
pub(super) async fn name_all(front: &Front, batch: Batch, rules: Rules, rejection: Rejection) -> Rejection {
    let permit = front.shared.validations.clone().acquire_owned().await;
    let found = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        find(&batch, &rules)
    });
    found.await.ok().flatten().unwrap_or(rejection)
}

/// As in Kafka, the error of a wrong timestamp takes precedence.
fn find(batch: &Batch, rules: &Rules) -> Option<Rejection> {
    let (mut whole, mut records) = (None::<Rejection>, Vec::new());
    let violation = |record: Record<'_>| rules.missing_key(&record).or_else(|| rules.violation(&record));
    let examined = batch.examine(|index, record| {
        if records.len() == NAMED_RECORDS_MAX {
            return;
        }
        let Some(own) = record.map_or_else(|error| Some(error.into()), violation) else { return };
        records.push(BatchIndexAndErrorMessage {
            batch_index: index.cast_signed(),
            batch_index_error_message: own.message.clone().filter(|_| records.len() < EXPLAINED_RECORDS_MAX),
        });
        if whole
            .as_ref()
            .is_none_or(|whole| own.code == ErrorCode::INVALID_TIMESTAMP && whole.code != own.code)
        {
            whole = Some(own);
        }
    });
    Some(Rejection { records, ..examined.ok().and(whole)? })
}
