//! Which topic stores which subjects, and the streams that subscribers read.

use std::collections::BTreeMap;

use super::Subscription;
use crate::clock::UnixMillis;
use crate::subjects::{DEFAULT_TOPIC, first_level, is_wildcard, split_share};

/// The home numbers the streams, and never reuses a number.
pub type StreamId = u32;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stream {
    pub id: StreamId,
    pub topic: String,
    /// The name of the broker group.
    pub group: String,
    pub is_in_home: bool,
    /// The topic's number in that group, so that a topic that is deleted and created again has new streams.
    pub topic_id: u32,
    pub queue: u32,
    /// The end of the queue when the topic was bound. Subscriptions that are older than the stream start here.
    pub first: u64,
}

impl Stream {
    /// Every filter reads the default topic, which has the messages from before a level was bound.
    pub fn may_match(&self, filter: &str) -> bool {
        let first = first_level(filter);
        self.topic == DEFAULT_TOPIC || is_wildcard(first) || first == self.topic
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Binding {
    /// Log time.
    pub bound_at: UnixMillis,
    /// Devices publish to this many queues in the home. Queues that are added later do not move a subject.
    pub publish_queues: u32,
    pub streams: Vec<Stream>,
}

impl Binding {
    /// The number of the topic in the home.
    pub fn home_topic(&self) -> Option<u32> {
        self.streams.iter().find(|stream| stream.is_in_home).map(|stream| stream.topic_id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bindings {
    /// The log index of the last change.
    pub version: u64,
    pub last_stream: StreamId,
    /// By the name of the topic. The default topic is among them from the first connection on.
    pub topics: BTreeMap<String, Binding>,
    pub closed: Vec<ClosedStream>,
}

/// A stream that stored the subjects of one first level until a topic was bound or unbound, or its broker group was
/// recovered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClosedStream {
    pub stream: Stream,
    pub level: String,
    /// [`Self::END_UNKNOWN`] until the home has asked the stream's broker group.
    pub end: u64,
    /// Shares with a higher number began later.
    pub last_share: u64,
}

impl ClosedStream {
    pub const END_UNKNOWN: u64 = u64::MAX;

    /// Otherwise it is a stream of the default topic, which stays open for the other levels.
    pub fn is_whole(&self) -> bool {
        self.level == self.stream.topic
    }

    pub fn is_read_by_share(&self, of: &Subscription) -> bool {
        let filter = split_share(&of.filter).1;
        let may_match =
            if self.is_whole() { self.stream.may_match(filter) } else { first_level(filter) == self.level };
        may_match && (1..=self.last_share).contains(&of.share)
    }
}

impl Bindings {
    pub fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.topics.values().flat_map(|binding| &binding.streams)
    }

    /// The open streams, and the closed ones that sessions have not finished.
    pub fn readable(&self) -> impl Iterator<Item = &Stream> {
        self.streams().chain(self.ended().map(|closed| &closed.stream))
    }

    pub fn stream(&self, id: StreamId) -> Option<&Stream> {
        self.readable().find(|stream| stream.id == id)
    }

    /// The end of a stream that is closed as a whole.
    pub fn closed_at(&self, id: StreamId) -> Option<u64> {
        self.ended().find(|closed| closed.stream.id == id).map(|closed| closed.end)
    }

    fn ended(&self) -> impl Iterator<Item = &ClosedStream> {
        self.closed.iter().filter(|closed| closed.is_whole())
    }

    /// The open and the closed streams that a shared subscription reads.
    pub fn streams_of_share<'a>(&'a self, of: &'a Subscription) -> Vec<&'a Stream> {
        let open = self.topics_of(split_share(&of.filter).1).flat_map(|topic| &self.topics[topic].streams);
        open.chain(
            self.closed.iter().filter(|closed| closed.is_read_by_share(of)).map(|closed| &closed.stream),
        )
        .collect()
    }

    /// [`Self::admits`] for a message within the offsets of a stream, whose topic may be unbound by now.
    pub fn admitted(&self, topic: &str, subject: &str, stored_at: UnixMillis) -> bool {
        first_level(subject) == topic || self.admits(topic, subject, stored_at)
    }

    /// The topic that stores a subject. For a filter that begins with a wildcard it is the default topic.
    pub fn topic_of(&self, subject: &str) -> &str {
        self.topics.get_key_value(first_level(subject)).map_or(DEFAULT_TOPIC, |(topic, _)| topic)
    }

    /// The topics that store the subjects which a filter matches.
    pub fn topics_of<'a>(&'a self, filter: &'a str) -> impl Iterator<Item = &'a str> {
        let (own, is_any) = (self.topic_of(filter), is_wildcard(first_level(filter)));
        self.topics.keys().map(String::as_str).filter(move |topic| is_any || *topic == own)
    }

    /// Whether a message in `topic` may have this subject. Otherwise the permission to send to one topic would
    /// reach the subscribers of all others.
    pub fn admits(&self, topic: &str, subject: &str, stored_at: UnixMillis) -> bool {
        let was_unbound = || self.topics.get(first_level(subject)).is_some_and(|of| stored_at <= of.bound_at);
        self.topic_of(subject) == topic || (topic == DEFAULT_TOPIC && was_unbound())
    }
}

/// A topic in one broker group, as its leader describes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicQueues {
    pub topic: String,
    pub group: String,
    pub topic_id: u32,
    /// The queues that devices can publish to; 0 if the topic takes no normal messages.
    pub publish_queues: u32,
    /// By queue.
    pub ends: Vec<u64>,
}
