//! Compares the settings of the nodes.

use std::collections::BTreeMap;

use ledgermq_common::NodeId;

/// The value of each key that should be equal on all nodes, as JSON.
pub type SharedSettings = BTreeMap<String, String>;

/// A setting beyond which data is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    RetentionS,
    RetentionBytes,
    IdleExpiryS,
    OffsetsRetentionS,
    AuditRetentionDays,
    ArchiveRetentionS,
    SessionExpiryS,
    TieringDeleteAfterS,
}

const KEYS: [(Limit, &str); 8] = [
    (Limit::RetentionS, "topics.retention_s"),
    (Limit::RetentionBytes, "topics.retention_bytes"),
    (Limit::IdleExpiryS, "consumer_groups.idle_expiry_s"),
    (Limit::OffsetsRetentionS, "consumer_groups.offsets_retention_s"),
    (Limit::AuditRetentionDays, "access.audit_retention_days"),
    (Limit::ArchiveRetentionS, "archive.retention_s"),
    (Limit::SessionExpiryS, "mqtt.session_expiry_max_s"),
    (Limit::TieringDeleteAfterS, "tiering.delete_after_s"),
];

/// Empty until a majority has been heard.
pub(super) type Allowed = BTreeMap<Limit, u64>;

/// Orders values by how much they keep. 0 keeps everything.
pub(super) fn rank(value: u64) -> u64 {
    value.wrapping_sub(1)
}

/// `others` has `None` for a voter that was never heard, and `Some(None)` for one whose release does not tell its
/// settings. The latter must not block, and sides with the node that keeps the most.
pub(super) fn allowed(own: &SharedSettings, others: &[Option<Option<&SharedSettings>>]) -> Allowed {
    let majority = others.len().div_ceil(2) + 1;
    let reported = Vec::from_iter(others.iter().flatten().copied().chain([Some(own)]));
    let of_key = |&(limit, key): &(Limit, &str)| {
        let value_in = |settings: &SharedSettings| settings.get(key)?.parse::<u64>().ok();
        let mut values = Vec::from_iter(reported.iter().flatten().filter_map(|settings| value_in(settings)));
        values.sort_by_key(|value| rank(*value));
        values.resize(reported.len(), *values.last()?);
        let of_majority = *values.get(majority - 1)?;
        Some((limit, std::cmp::max_by_key(of_majority, value_in(own)?, |value| rank(*value))))
    };
    KEYS.iter().filter_map(of_key).collect()
}

/// Describes each key whose own value is not the only most common one.
pub(super) fn differences(own: &SharedSettings, others: &[(NodeId, &SharedSettings)]) -> Vec<String> {
    let describe = |(key, value): (&String, &String)| {
        let mut nodes_by_value = BTreeMap::<&String, Vec<NodeId>>::new();
        for (node, settings) in others {
            if let Some(other) = settings.get(key) {
                nodes_by_value.entry(other).or_default().push(*node);
            }
        }
        let with_own = 1 + nodes_by_value.remove(value).map_or(0, |nodes| nodes.len());
        let (other, nodes) = nodes_by_value.into_iter().max_by_key(|(_, nodes)| nodes.len())?;
        (nodes.len() >= with_own).then_some(())?;
        Some(format!("{key} = {value}, but node {} has {other}", nodes.first()?))
    };
    own.iter().filter_map(describe).collect()
}
