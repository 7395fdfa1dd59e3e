//! `SetRoster`: the nodes that the broker group is meant to have.
//!
//! | Bytes | Field |
//! |---|---|
//! | 8 | version |
//! | list | nodes by id: id u64, then as texts the peer address, the client address and the first group address |

use crate::encoding::encoded::encoded_fields;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Roster {
    /// Rises with every change. 0: there is none yet, and the configuration says who the members are.
    pub version: u64,
    pub nodes: Vec<RosterNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RosterNode {
    pub id: u64,
    pub peer: String,
    pub client: String,
    pub remoting: String,
}

encoded_fields!(Roster { version, nodes });
encoded_fields!(RosterNode { id, peer, client, remoting });
