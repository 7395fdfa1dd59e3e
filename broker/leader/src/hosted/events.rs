//! Where features meet.
//!
//! Each event destructures [`HostedGroup`] without `..`, so a new feature does not compile until it handles the event
//! or ignores it with `_`. [`transfer`](super::transfer) does the same for a change of the leader.
//! [`WakeLongPolls`] passes the events of apply to the long polls.

use std::sync::{Arc, Weak};

use ledgermq_common::{ConsumerGroupName, QueueId, Term, TopicName};
use ledgermq_edge::request::{GroupResponse, Leadership};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ApplyObserver, ClientHash, ConsumerGroupId, TopicId};
use tokio::sync::watch;

use super::HostedGroup;
use crate::consumers::termination;
use crate::coordinator::deletion;
use crate::kernel::errors::Ended;
use crate::kernel::leadership;
use crate::kernel::waiters::Waiters;
use crate::topics::naming;

impl HostedGroup {
    /// This node leads in `term`. It is called before every request, so it must be cheap for a known term.
    pub(super) fn enter_term(&self, term: Term) {
        // The coordinators and MQTT compare the term themselves, under the lock of what they discard.
        let Self {
            kernel: _,
            history: _,
            consumers,
            topics: _,
            timers: _,
            transactions: _,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator: _,
            delivery: _,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        consumers.liveness().enter_term(term);
    }

    /// The node's clock was set to the time of the majority.
    pub(super) fn clock_stepped(&self) {
        let Self {
            kernel,
            history,
            consumers: _,
            topics: _,
            timers,
            transactions: _,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator: _,
            delivery: _,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        kernel.state.restart_silences(kernel.now());
        history.forget_after(kernel.now());
        timers.reschedule();
    }

    /// A client has said that it ends.
    pub(super) async fn terminate_client(
        &self,
        client_id: &str,
        consumer_group: Option<&ConsumerGroupName>,
    ) -> Result<GroupResponse, Ended> {
        let Self {
            kernel,
            history: _,
            consumers,
            topics: _,
            timers: _,
            transactions,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator: _,
            delivery: _,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        transactions.sender_disconnected(client_id);
        let group = consumer_group.and_then(|name| kernel.state.consumer_group(name.as_str()));
        termination::terminate(consumers, ClientHash::of(client_id), group.map(|group| group.id)).await
    }

    /// Apply removes the replicated state of the topic. What features keep about it in memory is bounded or expires.
    pub(super) async fn delete_topic(&self, name: &TopicName) -> Result<GroupResponse, Ended> {
        let Self {
            kernel,
            history: _,
            consumers: _,
            topics: _,
            timers: _,
            transactions: _,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator: _,
            delivery: _,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        naming::delete_topic(kernel, name).await
    }

    /// Like [`Self::delete_topic`]. Idle consumer groups expire without this call.
    pub(super) async fn delete_consumer_group(
        &self,
        name: &ConsumerGroupName,
        only_ask: bool,
    ) -> Result<wire::DeleteConsumerGroupResponse, Ended> {
        let Self {
            kernel: _,
            history: _,
            consumers: _,
            topics: _,
            timers: _,
            transactions: _,
            access_control: _,
            audit_log: _,
            offsets: _,
            coordinator,
            delivery: _,
            producers: _,
            record_batches: _,
            retainer: _,
            backup: _,
            directory: _,
            resizer: _,
            kafka: _,
            mqtt: _,
            follower: _,
            remover: _,
            inspector: _,
        } = self;
        deletion::delete_consumer_group(coordinator, name, only_ask).await
    }
}

/// Tells the edge who leads. Long polls watch leadership themselves.
pub(super) async fn follow_leadership(hosted: Weak<HostedGroup>, announce: watch::Sender<Leadership>) {
    let Some(mut leadership) = hosted.upgrade().map(|hosted| hosted.raft_leadership()) else { return };
    loop {
        let now = *leadership.borrow_and_update();
        announce.send_if_modified(|announced| {
            let changed = *announced != leadership::for_edge(now);
            *announced = leadership::for_edge(now);
            changed
        });
        let Some(hosted) = hosted.upgrade() else { return };
        if now.is_leader_ready {
            hosted.enter_term(now.term);
        }
        drop(hosted);
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Wakes the long polls of a group from its apply.
pub struct WakeLongPolls(pub Arc<Waiters>);

impl ApplyObserver for WakeLongPolls {
    fn messages_arrived(&self, topic: TopicId, queue: QueueId) {
        self.0.messages_arrived(topic, queue);
        self.0.queues.messages_arrived(topic, queue);
    }

    fn leases_released(&self, consumer_group: ConsumerGroupId, topic: TopicId) {
        self.0.leases_released(consumer_group, topic);
    }

    fn lite_readable(&self, consumer_group: ConsumerGroupId, topic: TopicId, client: ClientHash) {
        self.0.lite_readable(topic, consumer_group, client);
    }

    fn lite_taken(&self) {
        self.0.lite_taken();
    }

    fn members_changed(&self, consumer_group: ConsumerGroupId) {
        self.0.generations.advance(consumer_group);
    }

    fn access_changed(&self) {
        self.0.users_changed();
    }
}
