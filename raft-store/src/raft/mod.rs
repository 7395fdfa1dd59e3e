//! The only place that sees openraft: its vocabulary over our entries, the adapters between it and
//! the log store and the state machine, and the network.
//!
//! Numbers map one to one: openraft's log index is [`ledgermq_common::LogIndex`], its term
//! [`ledgermq_common::Term`], its node id [`ledgermq_common::NodeId`]. Leader ids are of the
//! standard kind (one leader per term, so an entry is named by term and index alone).
//!
//! | Module | What |
//! |---|---|
//! | `vocabulary` | type configuration, entry, payload, answer |
//! | `membership` | the encoding of a membership and the file that remembers the applied one |
//! | `joint` | changes of voters, by joint consensus |
//! | `predecessor` | whom a membership means by the own node: this replica, or the one before it |
//! | `log_storage` | openraft's log storage over [`crate::store::LogStore`] |
//! | `state_machine` | openraft's state machine over [`crate::machine::StateMachine`] |
//! | `wire` | between openraft's messages and `ledgermq.raft.v1` |
//! | `links` | the connections to one peer: control, bulk, snapshot |
//! | `control` | the control connection and its heartbeat stream, which all groups share |
//! | `network` | openraft's network over the links |
//! | `server` | the peer port's side, for all groups of a process |
//! | `merging` | merges the appends that reach a follower together |
//! | `contact` | the leader lease: when the leader, or a majority, was last heard |
//! | `election` | when a replica campaigns, and when it grants a vote |
//! | `history` | rejects votes and appends that would lose entries after a disk went back in time |
//! | `suspicion` | a follower that lost its connection to the leader campaigns at once |

pub(crate) mod contact;
pub(crate) mod control;
pub(crate) mod election;
pub(crate) mod history;
pub(crate) mod joint;
pub(crate) mod links;
pub(crate) mod log_storage;
pub(crate) mod membership;
mod merging;
pub(crate) mod network;
pub(crate) mod pace;
pub(crate) mod predecessor;
pub(crate) mod server;
pub(crate) mod state_machine;
pub(crate) mod suspicion;
pub(crate) mod vocabulary;
pub(crate) mod wire;
