//! The stable codes of the monitoring calls. A released code keeps its text and its meaning.

pub use ledgermq_edge::request::trace::{EVENTS, Event};
use ledgermq_edge::stable_codes;
use ledgermq_proto::admin::{Finding, Severity};

/// The fact of `Why` that goes with [`MessageState::BehindTransaction`].
pub const HELD_BACK_FACT: &str = "open transaction at offset";

stable_codes! {
    /// The code of a health finding.
    Problem, FINDINGS:
    NoLeader "no_leader",
    GroupUnavailable "group_unavailable",
    GroupMissing "group_missing",
    CommitStalled "commit_stalled",
    DiskFull "disk_full",
    LogDiverged "log_diverged",
    HistoryConflict "history_conflict",
    LogTimeAhead "log_time_ahead",
    NodeUnreachable "node_unreachable",
    RedundancyLost "redundancy_lost",
    ZoneCritical "zone_critical",
    ZoneMissing "zone_missing",
    ZoneConflict "zone_conflict",
    LeaderZoneEmpty "leader_zone_empty",
    ReplicaClosed "replica_closed",
    ReplicaLearner "replica_learner",
    ReplicaLagging "replica_lagging",
    ReplicaStalled "replica_stalled",
    OperationStalled "operation_stalled",
    ReplicaIncomplete "replica_incomplete",
    EvictedUnreadable "evicted_unreadable",
    TieringFailing "tiering_failing",
    TieringDependsOnSource "tiering_depends_on_source",
    ArchiveFailing "archive_failing",
    ArchiveBehind "archive_behind",
    NodeDraining "node_draining",
    DiskNearlyFull "disk_nearly_full",
    ConnectionsRefused "connections_refused",
    ClockSkew "clock_skew",
    ClockDisputed "clock_disputed",
    SettingDiffers "setting_differs",
    MixedVersions "mixed_versions",
    MembersOutdated "members_outdated",
    PeerAddressShared "peer_address_shared",
    GroupUnlisted "group_unlisted",
    CertificateExpiring "certificate_expiring",
    AccessProblem "access_problem",
    OpenToEverybody "open_to_everybody",
    WritesDisabled "writes_disabled",
    TransactionsParked "transactions_parked",
    TransactionConflicts "transaction_conflicts",
    TransactionLongOpen "transaction_long_open",
    MessagesDeletedBySize "messages_deleted_by_size",
    MessagesExpired "messages_expired",
    MessagesExpiring "messages_expiring",
    LagGrowing "lag_growing",
    MessagesHidden "messages_hidden",
    FiltersDiffer "filters_differ",
    DeadLetters "dead_letters",
    TopicPartlyDeleted "topic_partly_deleted",
    SettingInactive "setting_inactive",
    GroupSettingInactive "group_setting_inactive",
    TimeJumped "time_jumped",
    UpgradePending "upgrade_pending",
    LeaderOutsideZone "leader_outside_zone",
    TieringReturning "tiering_returning",
    ArchiveGap "archive_gap",
    ArchiveCurrent "archive_current",
    GroupStandby "group_standby",
    GroupLeaving "group_leaving",
    SingleReplica "single_replica",
}

stable_codes! {
    /// The code of an explanation: the state of a message for a consumer group.
    MessageState, EXPLANATIONS:
    TopicNotFound "topic_not_found",
    NotStored "not_stored",
    Unknown "unknown",
    Unreadable "unreadable",
    Delayed "delayed",
    Recalled "recalled",
    TransactionOpen "transaction_open",
    BehindTransaction "behind_transaction",
    NotCommitted "not_committed",
    Expired "expired",
    Purged "purged",
    DeletedBySize "deleted_by_size",
    Deleted "deleted",
    GroupUnknown "group_unknown",
    NoConsumers "no_consumers",
    Waiting "waiting",
    InFlight "in_flight",
    RetryDue "retry_due",
    DeadLettered "dead_lettered",
    Acknowledged "acknowledged",
    FilteredOut "filtered_out",
    Skipped "skipped",
    SkippedByReset "skipped_by_reset",
    OffsetCommitted "offset_committed",
    Consumed "consumed",
}

impl Problem {
    /// A finding with this code and its usual severity, without subjects and texts.
    pub fn finding(self) -> Finding {
        let severity = match self {
            Self::NoLeader
            | Self::GroupUnavailable
            | Self::GroupMissing
            | Self::CommitStalled
            | Self::DiskFull
            | Self::LogDiverged
            | Self::LogTimeAhead
            | Self::HistoryConflict => Severity::Critical,
            Self::DeadLetters
            | Self::TopicPartlyDeleted
            | Self::SettingInactive
            | Self::GroupSettingInactive
            | Self::TimeJumped
            | Self::UpgradePending
            | Self::LeaderOutsideZone
            | Self::TieringReturning
            | Self::ArchiveGap
            | Self::ArchiveCurrent
            | Self::GroupStandby
            | Self::GroupLeaving
            | Self::SingleReplica => Severity::Notice,
            _ => Severity::Warning,
        };
        Finding { severity: severity.into(), code: self.code().to_owned(), ..Finding::default() }
    }
}
