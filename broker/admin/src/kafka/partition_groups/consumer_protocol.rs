//! The subscriptions and assignments of Kafka's consumers. The coordinator does not interpret them; administration
//! reads their first field, which is the same in every version.
//!
//! | Value | Bytes, big endian |
//! |---|---|
//! | subscription | version i16, count i32, topics |
//! | assignment | version i16, count i32, and for each topic its name, a count i32 and partitions i32 |
//! | topic | length i16, UTF-8 |

use std::collections::BTreeSet;

use ledgermq_proto::admin::PartitionGroup;
use ledgermq_proto::admin::partition_group_member::TopicPartitions;

pub const PROTOCOL_TYPE: &str = "consumer";

/// The topics of all members. `None` if there is a member whose subscription cannot be read.
pub fn subscribed_topics(group: &PartitionGroup) -> Option<BTreeSet<String>> {
    let mut topics = BTreeSet::new();
    for member in &group.members {
        let mut bytes = member.subscription.get(2..).filter(|_| group.protocol_type == PROTOCOL_TYPE)?;
        topics.extend(list(&mut bytes, topic)?);
    }
    Some(topics)
}

pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<TopicPartitions>> {
    list(&mut assignment.get(2..)?, |bytes| {
        Some(TopicPartitions { topic: topic(bytes)?, partitions: list(bytes, number)? })
    })
}

fn number(bytes: &mut &[u8]) -> Option<u32> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_be_bytes(*number))
}

fn topic(bytes: &mut &[u8]) -> Option<String> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    *bytes = rest;
    String::from_utf8(name.to_vec()).ok()
}

/// The list grows as items are read, so a false count allocates nothing.
fn list<T>(bytes: &mut &[u8], item: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    let count = number(bytes)?;
    (0..count).map(|_| item(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_is_read_up_to_its_user_data_and_a_false_count_is_rejected() {
        let assignment = b"\0\x03\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x05\xff\xff\xff\xff";
        let expected = TopicPartitions { topic: "t".to_owned(), partitions: vec![0, 5] };
        assert_eq!(assigned_partitions(assignment), Some(vec![expected]));
        assert_eq!(assigned_partitions(&assignment[..20]), None);
        assert_eq!(assigned_partitions(b"\0\0\x7f\xff\xff\xff"), None);
    }
}
