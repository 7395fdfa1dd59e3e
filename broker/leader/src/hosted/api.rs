//! What the process and the simulation call on a broker group. Each method delegates to the kernel or to one feature.

use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::pauses::Pauses;
use ledgermq_common::{GroupId, GroupName, PhysicalOffset, Term};
use ledgermq_edge::request::{Leadership, Refused};
use ledgermq_raft_store::Group;
use ledgermq_state::{Answer, BrokerState};
use tokio::sync::watch;

use super::HostedGroup;
use crate::agreement::Limit;
use crate::kernel::errors::Ended;
use crate::kernel::figures::{Consumption, UnreadLoss};
use crate::retention::expiry::RetentionPass;
use crate::retention::tiering::TieringStatus;

impl HostedGroup {
    pub fn id(&self) -> GroupId {
        self.kernel.id()
    }

    pub fn name(&self) -> &GroupName {
        self.kernel.name()
    }

    pub fn group(&self) -> &Group {
        self.kernel.group()
    }

    pub fn state(&self) -> &Arc<BrokerState> {
        self.kernel.state()
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.kernel.leadership()
    }

    pub fn last_retention_pass(&self) -> RetentionPass {
        self.retainer.last_retention_pass()
    }

    /// Its cost grows with the number of objects in the bucket.
    pub fn tiering_status(&self) -> TieringStatus {
        self.retainer.tiering_status()
    }

    /// How often waiting receives and pulls have checked the state.
    pub fn long_poll_checks(&self) -> u64 {
        self.kernel.waiters.checks()
    }

    pub fn leads(&self) -> bool {
        self.kernel.leads()
    }

    /// To a new receiver the state of now is news, so a change just before this call is never missed. A loop keeps
    /// one receiver: with a new one in each round it would never wait.
    pub fn raft_leadership(&self) -> watch::Receiver<ledgermq_raft_store::Leadership> {
        self.kernel.raft_leadership()
    }

    /// While it does, requests wait at the edges as in an election.
    pub fn hold_requests(&self, holds: bool) {
        self.kernel.hold_requests(holds);
    }

    pub fn holds_requests(&self) -> bool {
        self.kernel.holds_requests()
    }

    /// Nothing is to be settled before requests are served.
    pub fn has_begun(&self) -> bool {
        self.kernel.has_begun()
    }

    pub fn begin(&self) {
        self.kernel.begin();
    }

    /// Consumer groups and topics about which members do not agree, with the number of their filters; at
    /// most `max` of them.
    pub fn differing_filters(&self, max: usize) -> Vec<(String, String, usize)> {
        self.consumers.differing_filters(max)
    }

    /// Proposes a command the leader's clock has stamped, and reads the answer of apply. A command that
    /// needs a higher feature level than the group has is rejected before it reaches the log.
    pub async fn propose(&self, command: Bytes) -> Result<Answer, Ended> {
        self.kernel.propose_encoded(command).await
    }

    /// Changes value when a topic was created or deleted here. All such changes pass the leader,
    /// so its own are all there are while it leads.
    pub fn topic_changes(&self) -> watch::Receiver<u64> {
        self.kernel.topic_changes()
    }

    pub fn term(&self) -> Term {
        self.kernel.term()
    }

    /// Whether the time and the settings of a majority are known.
    pub fn may_delete(&self) -> bool {
        self.kernel.may_delete()
    }

    /// The value that a majority allows, multiplied by `unit`; 0 means no limit. It is `own` until [`Self::may_delete`].
    pub fn limit(&self, limit: Limit, unit: u64, own: u64) -> u64 {
        self.kernel.limit(limit, unit, own)
    }

    /// Ages that decide a deletion are counted by this.
    pub fn pauses(&self) -> Pauses {
        self.kernel.pauses()
    }

    /// By how much the log time is ahead of the node's time, if that is more than agreeing clocks explain.
    pub fn log_time_lead_ms(&self) -> Option<u64> {
        self.kernel.log_time_lead_ms()
    }

    pub fn log_room_min_bytes(&self) -> u64 {
        self.kernel.log_room_min_bytes()
    }

    pub fn has_room_for_messages(&self) -> bool {
        self.kernel.has_room_for_messages()
    }

    pub fn check_room_for_messages(&self) -> Result<(), Refused> {
        self.kernel.check_room_for_messages()
    }

    /// What consumer groups have recently lost to retention or a size limit. The home group reports Kafka's groups.
    pub fn unread_losses(&self) -> Vec<UnreadLoss> {
        self.inspector.unread_losses()
    }

    /// The topics from which the size limit has recently deleted retained messages, and how many.
    pub fn size_losses(&self) -> Vec<(String, u64)> {
        self.inspector.size_losses()
    }

    /// Ends the interval on the leader. Blocks while it reads the lags.
    pub fn take_sample(&self, at_ms: u64) {
        self.inspector.take_sample(at_ms);
    }

    /// The last sample, on the leader of the home group.
    pub fn partition_group_lags(&self) -> Vec<Consumption> {
        self.kafka.partition_group_lags()
    }

    /// The size of this replica's subject indexes on disk; `None` if it has none.
    pub fn subject_index_bytes(&self) -> Option<u64> {
        self.mqtt.subject_index_bytes()
    }

    /// Appends an entry that changes nothing, at any feature level.
    pub async fn propose_nothing(&self) -> Result<(), Ended> {
        self.kernel.propose_nothing().await
    }

    /// Retains the log from this offset on, for the archive.
    pub fn hold_log_from(&self, offset: Option<PhysicalOffset>) {
        self.retainer.hold_log_from(offset);
    }

    /// The number of listed conflicts, by the `kind` label of the metrics.
    pub fn listed_conflicts(&self) -> [(&'static str, usize); 3] {
        self.transactions.listed_conflicts()
    }
}
