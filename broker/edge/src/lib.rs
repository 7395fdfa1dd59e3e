//! The edge of any node: whatever protocol a request came by, it is placed and gets to the leader of its broker
//! group, whoever that is.
//!
//! ```text
//! client ─► a protocol's front ─► Edge::send, receive, ... ─► topics (which groups?) ─► hold (whose leader? wait)
//!                                                                                         ├► LocalGroups here
//!                                                                                         └► forward ─► LocalGroups there
//! ```
//!
//! A front checks what its clients say, makes the types of [`group_call`] of it, and says the answer in its
//! protocol's words. What it asks are methods of [`Edge`].
//!
//! | Module | What lives there |
//! |---|---|
//! | [`edge`] | what all requests share; [`Edge`] is the handle |
//! | [`context`] | who calls, and until when |
//! | [`group_call`], [`messages`] | what is asked of a broker group, and who executes it |
//! | [`refused`], [`codes`], [`validate`] | why a request is refused; the code for every error; checks that all protocols share |
//! | [`protobuf`] | the protobuf form of messages between nodes |
//! | [`send`], [`batch`] | messages into one topic, or into several by one log entry; [`send_gate`] limits how many sends are under way |
//! | [`joining`] | the broker group of single sends that a front joins into one request |
//! | [`record_batches`] | appending and fetching batches as a whole; offsets by timestamp |
//! | [`keys`] | the queue of a key in a compacted topic, and the latest message of a key |
//! | [`order`], [`placement`] | the queue of a message group |
//! | [`receive`], [`several_groups`] | one poll of one or several broker groups; [`arrival`] says whether deliveries were passed on to their client |
//! | [`receipts`], [`dead_letters`], [`recall`], [`offsets`] | acknowledgements, giving up, recalling, offsets of queues and groups |
//! | [`response_budget`] | limits the bytes of responses that clients have not read |
//! | [`topics`], `topic_list`, [`topology`] | where groups and topics are |
//! | [`consumer_groups`] | what a consumer group is like; telling the leaders what a member will read |
//! | [`sessions`] | the clients of this node; pushing events to them; detecting lost consumers |
//! | [`hold`], [`leaders`], [`errand`] | finding the leader and waiting for one; what is taken to it |
//! | [`living`] | which nodes live, for clients that are told one address |
//! | [`drain`] | taking this node out of their routes |
//! | [`directory`] | nodes and leaders, for clients that connect to the leader of each partition |
//! | [`forward`] | the way to another node |
//! | [`transactions`] | committing and rolling back transactions |
//! | [`producers`] | producer ids, and the transactions of record batches |
//! | [`lite`] | the placement of lite topics, and subscriptions to them |
//! | [`coordinator`] | members, generations, assignments and queue locks of consumer groups |
//! | [`catalog`], [`partition_groups`] | the numbering of a topic's queues as partitions; consumer groups that divide partitions |
//! | [`consumption`] | retries, first offsets and options of a consumer group |
//! | [`devices`] | device sessions: connections, publishing, streams, retained messages and shares |
//! | [`leader_watch`] | long polls that this node keeps open at the leaders |
//! | [`registry_client`] | announcing led groups to nameservers |
//! | [`users`] | who may ask what |
//! | [`quotas`] | limits on the rates of users, topics and consumer groups |
//!
//! Nothing here is durable, and nothing here must be: an edge that starts anew serves at once.

pub mod arrival;
pub mod batch;
pub mod carriers;
pub mod catalog;
pub mod codes;
mod consumer_groups;
pub mod consumption;
pub mod context;
pub mod coordinator;
mod dead_letters;
pub mod devices;
pub mod directory;
pub mod drain;
pub mod edge;
pub mod errand;
pub mod forward;
pub mod found;
#[doc(hidden)]
pub mod fuzzing;
pub mod group_call;
pub mod hold;
pub mod joining;
pub mod keys;
mod leader_watch;
pub mod leaders;
mod lite;
pub mod living;
pub mod messages;
pub mod offsets;
mod order;
pub mod outages;
pub mod partition_groups;
pub mod placement;
pub mod producers;
pub mod protobuf;
pub mod quotas;
mod recall;
pub mod receipts;
pub mod receive;
pub mod record_batches;
pub mod refused;
pub mod registry_client;
mod regrouped;
pub mod response_budget;
pub mod route_updates;
mod send;
pub mod send_gate;
pub mod sessions;
mod several_groups;
mod tombstones;
pub mod topic_config;
mod topic_list;
pub mod topics;
pub mod topology;
pub mod transactions;
pub mod users;
pub mod validate;

pub use edge::Edge;
