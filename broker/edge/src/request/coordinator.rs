//! The requests and responses of the group coordinator.

use std::ops::Range;

use ledgermq_common::{ConsumerGroupName, QueueId, Term, TopicName};
use tokio::time::Instant;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorRequest {
    Join(JoinGroup),
    Leave(LeaveGroup),
    Describe(DescribeGroup),
    /// Rejected with `Forbidden` while consumers with leases exclude those that commit offsets.
    CheckOffsetsMode(ConsumerGroupName),
    Watch(WatchGroups),
    Lock(QueueLocks),
    Unlock(QueueLocks),
    /// The epochs of deliveries that an earlier leader granted, and that this node has passed on to their clients.
    DeliveriesArrived(Vec<Range<u64>>),
}

/// Orders the changes that require a rebalance: of members, their subscriptions, released locks and the mode. Each
/// such change raises the generation of its consumer group. An election raises that of every group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    pub term: Term,
    /// Counts the changes of all consumer groups on the leader of `term`.
    pub sequence: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroup {
    pub consumer_group: ConsumerGroupName,
    pub client_id: String,
    /// Identifies the client's connection, so that the loss of an old connection does not end a newer membership.
    pub connection: u64,
    pub mode: ModeChoice,
    /// The client has asked for queues or offsets, so [`ModeChoice::GroupSetting`] means offsets for it.
    pub needs_offsets: bool,
    /// The member reads all messages and stores its offsets itself, so it does not affect the mode of the group.
    pub is_broadcast: bool,
    pub subscriptions: Vec<Subscription>,
    pub details: ClientDetails,
}

/// How a member consumes. The numbers are stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeChoice {
    Offsets = 0,
    /// Leases if the consumer group prefers them ([`Membership::prefers_leases`]), otherwise offsets.
    GroupSetting = 1,
    Leases = 2,
}

/// The coordinator only compares and shows subscriptions. The topic need not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub topic: String,
    pub expression_type: String,
    pub expression: String,
}

/// Shown to administrators. The front defines the numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientDetails {
    pub address: String,
    pub language: u8,
    pub version: u32,
    pub start_position: u8,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// Why the member gets no messages, if the group is consumed in the other mode.
    pub idle_because: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveGroup {
    pub consumer_group: ConsumerGroupName,
    pub client_id: String,
    /// With a lost connection, the member leaves only if it has not joined through another one, and its locks stay
    /// until they expire. Without, the client has asked to leave, and its locks and leases are released.
    pub lost_connection: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeGroup {
    pub consumer_group: ConsumerGroupName,
    /// The caller will consume by offsets even if the group prefers leases. It is rejected while it is excluded.
    pub needs_offsets: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// `client_ids` is at least this new, so a watch that begins here misses no change.
    pub generation: Generation,
    /// All members, in no particular order.
    pub client_ids: Vec<String>,
    /// An administrator has chosen leases for the members that follow the group's setting. They need no assignment.
    pub prefers_leases: bool,
}

/// Waits until a consumer group has a generation above `after`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchGroups {
    pub after: Generation,
    pub poll_until: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedGroups {
    /// The newest of all groups; the next watch begins here.
    pub generation: Generation,
    /// `None` if any group may have changed.
    pub consumer_groups: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueLocks {
    pub consumer_group: ConsumerGroupName,
    pub client_id: String,
    pub queues: Vec<TopicQueue>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicQueue {
    pub topic: TopicName,
    pub queue: QueueId,
}

/// Assignments are not stored. They are a function of the sorted members and the sorted queues, so members that
/// compute their own agree with members that ask any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Consecutive queues. The first members get one more if the queues do not divide evenly.
    Range,
    /// Every n-th queue, for n members.
    RoundRobin,
}

impl Membership {
    /// Returns the share of `queues` that belongs to a client, or `None` if the client is not a member.
    pub fn assignment<Q: Ord>(
        &self,
        client_id: &str,
        strategy: Strategy,
        mut queues: Vec<Q>,
    ) -> Option<Vec<Q>> {
        self.client_ids.iter().find(|id| *id == client_id)?;
        let members = self.client_ids.len();
        let rank = self.client_ids.iter().filter(|id| id.as_str() < client_id).count();
        queues.sort_unstable();
        let (each, remainder) = (queues.len() / members, queues.len() % members);
        let queues = queues.into_iter();
        Some(match strategy {
            Strategy::Range => {
                let count = each + usize::from(rank < remainder);
                queues.skip(rank * each + rank.min(remainder)).take(count).collect()
            }
            Strategy::RoundRobin => queues.skip(rank).step_by(members).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(members: usize) -> Membership {
        let client_ids = (0..members).rev().map(|member| format!("client-{member}")).collect();
        Membership { client_ids, ..Membership::default() }
    }

    #[test]
    fn every_queue_has_one_owner_and_shares_are_even() {
        for strategy in [Strategy::Range, Strategy::RoundRobin] {
            for (queues, members) in [(8, 3), (2, 3), (0, 1), (9, 3)] {
                let group = membership(members);
                let share = |id: &String| group.assignment(id, strategy, (0..queues).collect());
                let shares: Vec<Vec<usize>> =
                    group.client_ids.iter().map(|id| share(id).expect("a member")).collect();
                let mut all = shares.concat();
                all.sort_unstable();
                assert_eq!(all, (0..queues).collect::<Vec<_>>(), "{strategy:?} {members} {shares:?}");
                let lengths = shares.iter().map(Vec::len);
                assert!(lengths.clone().max() <= lengths.min().map(|least| least + 1), "{shares:?}");
            }
        }
    }

    #[test]
    fn a_share_is_the_one_that_a_client_computes_from_sorted_lists() {
        let share = |id, strategy| membership(3).assignment(id, strategy, (0..8).rev().collect());
        assert_eq!(share("client-0", Strategy::Range), Some(vec![0, 1, 2]));
        assert_eq!(share("client-1", Strategy::Range), Some(vec![3, 4, 5]));
        assert_eq!(share("client-2", Strategy::RoundRobin), Some(vec![2, 5]));
        assert_eq!(share("stranger", Strategy::Range), None);
    }
}
