//! A client that keeps a table in a compacted topic. It is the only producer, so it knows the message at every offset.
//!
//! | Promise | Check |
//! |---|---|
//! | a retried batch is stored once | each batch begins where the one before it ends |
//! | compaction changes no message and no offset | every fetched record is the one that was sent for its offset |
//! | compaction keeps the latest value of each key | a read from the start ends with the table, as does a read by key |

use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{CLEANUP_POLICY, DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS};
use ledgermq_common::{QueueOffset, TopicName};
use ledgermq_edge::request::CreateTopic;
use ledgermq_edge::request::records::{
    BatchRejection, Fetch, FetchQueue, FetchedBatch, NewBatch, RecordRequest, RecordResponse,
};
use ledgermq_proto::admin::ChangeTopicConfig;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_records::{BatchBuilder, CONTENT_BYTES_MAX, Codec};

use super::sending::{operation, topic_named};
use super::*;
use crate::model::table::TABLE_TOPIC;

const BATCHES_MAX: u32 = 150;
const KEYS: u8 = 30;
const FETCH_BYTES: u32 = 1 << 20;

struct Owner {
    client: Client,
    topic: TopicName,
    /// The key and value at each offset.
    sent: Vec<(u8, Option<Bytes>)>,
}

impl Workload {
    pub(super) async fn keep_table(self) {
        let mut owner =
            Owner { client: self.client("table", 950), topic: topic_named(TABLE_TOPIC), sent: Vec::new() };
        while self.oracle.feature_level() < features::COMPACTION && !self.stage.is_healed() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if self.oracle.feature_level() >= features::COMPACTION {
            owner.create().await;
            for number in (0..BATCHES_MAX).take_while(|_| !self.stage.is_healed()) {
                owner.append(number).await;
                owner.client.pause(120).await;
                if number % 4 == 3 {
                    owner.read_all().await;
                    owner.read_key().await;
                }
            }
            owner.read_all().await;
        }
        self.stage.table_is_done.store(true, Ordering::SeqCst);
    }
}

/// Whether a replaced leader may respond so, which has not seen the feature level or the topic.
fn is_stale(code: Code) -> bool {
    matches!(code, Code::PreconditionFailed | Code::TopicNotFound | Code::HaNotAvailable)
}

impl Client {
    /// Repeats until a leader responds that is not stale.
    async fn insist_until_current(&mut self, request: GroupRequest) -> GroupResponse {
        loop {
            match self.insist(&request).await {
                GroupResponse::Refused(refused) if is_stale(refused.code) => self.turn_away(None).await,
                response => return response,
            }
        }
    }

    /// Has a pass of compaction begin `lag_ms` after a write.
    pub(super) async fn compact_topic(&mut self, topic: &str, lag_ms: u64) {
        let settings =
            [CLEANUP_POLICY.to("compact"), MAX_COMPACTION_LAG_MS.to(lag_ms), DELETE_RETENTION_MS.to(600)];
        let (topic, settings) = (topic.to_owned(), settings.into_iter().collect());
        let change = Operation::ChangeTopicConfig(ChangeTopicConfig { topic, settings, dry_run: false });
        let response = self.insist_until_current(operation(change)).await;
        if !matches!(response, GroupResponse::Operation(_)) {
            self.is_surprised("a change of settings", &response);
        }
    }
}

impl Owner {
    async fn call(&mut self, request: GroupRequest) -> GroupResponse {
        self.client.insist_until_current(request).await
    }

    async fn create(&mut self) {
        let create = CreateTopic { name: self.topic.clone(), queues: 1, message_type: MessageType::Normal };
        self.call(GroupRequest::CreateTopic(create)).await;
        self.client.compact_topic(TABLE_TOPIC, 200).await;
    }

    async fn append(&mut self, number: u32) {
        let (random, first) = (&mut self.client.random, QueueOffset(self.sent.len() as u64));
        let mut builder = BatchBuilder::with_capacity(0);
        for delta in 0..random.random_range(1..24) {
            let key = random.random_range(0..KEYS);
            let value = random.random_bool(0.8).then(|| Bytes::from(format!("value {number}-{delta}")));
            builder.push(delta, 0, Some(&[key]), value.as_deref(), std::iter::empty());
            self.sent.push((key, value));
        }
        let (batch, _) = builder.finish(if random.random_bool(0.3) { Codec::Lz4 } else { Codec::None });
        let batch = NewBatch::from_client(self.topic.clone(), QueueId(0), batch, "", CONTENT_BYTES_MAX);
        let batch = NewBatch { identity: number.into(), ..batch.expect("a valid batch") };
        let mut responses_left = 1 + u32::from(random.random_bool(AGAIN_SHARE));
        while responses_left > 0 {
            let response = self.call(GroupRequest::Records(RecordRequest::Append(vec![batch.clone()]))).await;
            let result = match &response {
                GroupResponse::Records(RecordResponse::Appended(results)) => results.first(),
                _ => None,
            };
            match result {
                Some(Ok(appended)) if appended.offset == first => responses_left -= 1,
                Some(Err(BatchRejection::Refused(refused)))
                    if is_stale(refused.code) || refused.code == Code::TooManyRequests =>
                {
                    self.client.turn_away(None).await;
                }
                _ => return self.client.is_surprised(&format!("the batch for offset {first}"), &response),
            }
        }
    }

    /// Returns no batch if the node was not current.
    async fn fetch(&mut self, offset: u64) -> Vec<FetchedBatch> {
        let (topic, offset) = (self.topic.clone(), QueueOffset(offset));
        let fetch = Fetch {
            queues: vec![FetchQueue { topic, queue: QueueId(0), offset, bytes_max: FETCH_BYTES }],
            bytes_min: 0,
            bytes_max: FETCH_BYTES,
            read_committed: false,
            poll_until: tokio::time::Instant::now(),
        };
        let response = self.call(GroupRequest::Records(RecordRequest::Fetch(fetch))).await;
        if let GroupResponse::Records(RecordResponse::Fetched(results)) = &response {
            match results.first() {
                Some(Ok(queue)) if !queue.is_out_of_range => return queue.batches.clone(),
                Some(Err(refused)) if is_stale(refused.code) => return Vec::new(),
                _ => {}
            }
        }
        self.client.is_surprised(&format!("a fetch from offset {offset}"), &response);
        std::future::pending().await
    }

    async fn read_all(&mut self) {
        let oracle = self.client.oracle.clone();
        let (mut table, mut next, mut fetches) = (BTreeMap::new(), 0, 0);
        while next < self.sent.len() as u64 {
            let batches = self.fetch(next).await;
            if batches.is_empty() {
                self.client.turn_away(None).await;
            }
            fetches += 1;
            for FetchedBatch { base_offset, batch } in batches {
                let walked = batch.walk(|record| {
                    let offset = base_offset.get() + u64::from(record.offset_delta);
                    if batch.header().is_control || offset < next {
                        return;
                    }
                    match self.sent.get(offset as usize) {
                        Some((key, value))
                            if (record.key, record.value) == (Some(&[*key][..]), value.as_deref()) =>
                        {
                            table.insert(*key, value.clone());
                        }
                        sent => {
                            oracle.violate(format_args!("offset {offset} has {record:?}; {sent:?} was sent"))
                        }
                    }
                });
                walked.expect("a valid batch");
                next = base_offset.get() + u64::from(batch.header().last_offset_delta) + 1;
            }
        }
        for (key, value) in self.sent.iter().cloned().collect::<BTreeMap<_, _>>() {
            let read = table.remove(&key).flatten();
            // A tombstone may be removed between two fetches.
            if read != value && (value.is_some() || fetches == 1) {
                oracle.violate(format_args!("the table has {read:?} for key {key}; the latest is {value:?}"));
            }
        }
    }

    async fn read_key(&mut self) {
        let key = self.client.random.random_range(0..KEYS);
        let request =
            RecordRequest::Latest { topic: self.topic.clone(), key: vec![key].into(), of_each_queue: false };
        let response = self.call(GroupRequest::Records(request)).await;
        let latest = self.sent.iter().rfind(|(of, _)| *of == key).and_then(|(_, value)| value.as_ref());
        let is_right = matches!(&response, GroupResponse::Pulled(pulled)
            if pulled.messages.first().map(|found| &found.message.body).filter(|body| !body.is_empty()) == latest);
        if !is_right {
            self.client.is_surprised(&format!("a read of key {key}, whose value is {latest:?},"), &response);
        }
    }
}
