//! The share of kept files in `topics.retention_bytes`. A message counts only once the log has released it, so
//! making a copy never takes a group over the limit.

use std::collections::BTreeMap;

use ledgermq_common::{PhysicalOffset, QueueId};

use super::HasRetention;
use super::commands::ExpireMessages;
use super::plans::QUEUES_PER_ENTRY_MAX;
use crate::kernel::commands::retention::ExpiryCause;
use crate::kernel::queries::RetentionView;
use crate::kernel::state::State;
use crate::storage::kept::QueueRef;
use crate::storage::kept::section::Section;

impl<S: HasRetention> State<S> {
    /// The kept bytes of the topics whose messages never expire by size.
    pub fn permanent_bytes(&self) -> u64 {
        self.counted_sections(false).iter().map(|(.., bytes)| bytes).sum()
    }

    /// Those of the other topics.
    pub fn expiring_kept_bytes(&self) -> u64 {
        self.counted_sections(true).iter().map(|(.., bytes)| bytes).sum()
    }

    /// Expires the oldest kept messages of the other topics until `bytes_max` are left. It spares those that were at
    /// or after `spared_from` in the log.
    pub fn kept_expiry_plan(
        &self,
        default_retention_ms: u64,
        bytes_max: u64,
        spared_from: PhysicalOffset,
    ) -> Vec<ExpireMessages> {
        let mut sections = self.counted_sections(true);
        sections.sort_by_key(|(_, section, _)| section.last_stored_at);
        let mut bytes: u64 = sections.iter().map(|(.., bytes)| bytes).sum();
        let mut plans = BTreeMap::new();
        for ((topic, queue), section, counted) in sections.into_iter().take(QUEUES_PER_ENTRY_MAX) {
            if bytes <= bytes_max || section.origin >= spared_from {
                break;
            }
            bytes -= counted;
            let (stored_before, cause) = (section.last_stored_at.saturating_add_ms(1), ExpiryCause::Size);
            let retention = self.topic_retention(topic, default_retention_ms);
            let plan = plans.entry(topic).or_insert(ExpireMessages {
                topic,
                stored_before,
                cause,
                retention,
                queues: Vec::new(),
            });
            plan.stored_before = stored_before;
            plan.queues.push((QueueId(queue), section.to));
        }
        plans.into_values().collect()
    }

    /// Each with the bytes that count.
    fn counted_sections(&self, can_expire: bool) -> Vec<(QueueRef, Section, u64)> {
        let (files, RetentionView { released_below, oldest_at, .. }) =
            (self.kept_files(), self.retention_view());
        let is_selected = |&((topic, queue), section): &(QueueRef, &Section)| {
            let applied = self.applied_state();
            applied.kernel().range(topic, queue).is_some_and(|range| range.min < section.to)
                && applied.access().expires_by_size(applied.kernel(), topic) == can_expire
        };
        let counted = |section: &Section| match section.origin < released_below {
            true => section.bytes(),
            // Damage is reported by the read, and must expire nothing.
            false => files.open(section).bytes_stored_before(oldest_at.unwrap_or_default()).unwrap_or(0),
        };
        let selected = files.manifest.sections().filter(is_selected);
        selected.map(|(queue, section)| (queue, *section, counted(section))).collect()
    }
}
