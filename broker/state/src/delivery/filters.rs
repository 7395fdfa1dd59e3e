//! Filters of consumer groups whose members do not agree.

use super::Delivery;
use super::commands::filters::SetFilters;
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::names::{ConsumerGroupId, TopicId};

in_map! { Filters => Vec<String>, Delivery.filters }

impl Delivery {
    pub(crate) fn set_filters(
        &mut self,
        kernel: &mut Kernel,
        command: SetFilters,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let SetFilters { consumer_group, topic, filters } = command;
        if !kernel.consumer_groups.contains_key(&consumer_group) {
            return Err(Refusal::ConsumerGroupUnknown);
        }
        if !kernel.topics.contains_key(&topic) {
            return Err(Refusal::TopicUnknown);
        }
        let key = (consumer_group, topic);
        if filters.len() < 2 {
            self.filters.remove(&key);
        } else {
            self.filters.insert(key, filters);
        }
        kernel.dirty.insert(RecordKey::Filters((consumer_group, topic)));
        // What was left for a member that has gone is for anybody now.
        effects.released.insert(key);
        Ok(())
    }

    pub(super) fn drop_filters(
        &mut self,
        kernel: &mut Kernel,
        is_gone: impl Fn(ConsumerGroupId, TopicId) -> bool,
    ) {
        let gone: Vec<_> = self.filters.keys().filter(|key| is_gone(key.0, key.1)).copied().collect();
        for key in gone {
            self.filters.remove(&key);
            kernel.dirty.insert(RecordKey::Filters(key));
        }
    }
}
