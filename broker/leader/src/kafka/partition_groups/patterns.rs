//! Matches the patterns of consumers against the directory (ADR 0092).
//!
//! A new topic has a greater id than all others, and an id keeps its name. So each distinct pattern is compared with
//! each topic once in a term, whatever the number of its groups and members.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::Term;
use ledgermq_common::name_rules::is_kafka_topic;
use ledgermq_edge::kafka::pattern::{InvalidPattern, Pattern};
use ledgermq_edge::request::NotExecuted;
use ledgermq_state::{BrokerState, CatalogId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::stripe_of;
use crate::kernel::Kernel;

/// After this time a request gives way to those behind it on its connection. Its retry continues the scan.
const WAIT: Duration = Duration::from_secs(2);
/// A scan gives up its thread after this time.
const SLICE: Duration = Duration::from_millis(20);
const THREADS_MAX: usize = 4;
const PAGE_TOPICS: usize = 1_024;
/// Beyond it, the cache starts over.
const CACHE_BYTES_MAX: usize = 256 << 20;
/// What a pattern counts for besides its text, its automaton and its matches.
const ENTRY_BYTES: usize = 1_024;

/// The ascending ids of the topics that each pattern matches. Some may have been deleted.
pub(super) type Matches = BTreeMap<String, Result<Arc<[CatalogId]>, InvalidPattern>>;

#[derive(Default)]
pub(super) struct Patterns {
    cache: Mutex<Cache>,
    turns: [tokio::sync::Mutex<()>; THREADS_MAX],
}

#[derive(Default)]
struct Cache {
    term: Option<Term>,
    scans: HashMap<String, Scan>,
    bytes: usize,
}

#[derive(Clone)]
struct Scan {
    pattern: Result<Pattern, InvalidPattern>,
    /// The topics before this one have been compared.
    next: CatalogId,
    topics: Arc<[CatalogId]>,
}

impl Patterns {
    /// Covers every topic that the state had at the call. `None` if that takes longer than [`WAIT`].
    pub async fn resolve(
        &self,
        kernel: &Kernel,
        patterns: BTreeSet<&str>,
    ) -> Result<Option<Matches>, NotExecuted> {
        let (term, until, mut matches) = (kernel.term(), Instant::now() + WAIT, Matches::new());
        for text in patterns {
            let mut scan = self.get(term, text);
            while !scan.as_ref().is_some_and(|scan| scan.is_complete(&kernel.state)) {
                let turn = timeout_at(until, self.turns[stripe_of(text) % THREADS_MAX].lock()).await;
                if turn.is_err() || Instant::now() >= until {
                    return Ok(None);
                }
                let (before, state, owned) =
                    (self.get(term, text), Arc::clone(&kernel.state), text.to_owned());
                let slice = move || before.unwrap_or_else(|| Scan::new(&owned)).continued(&state);
                let continued = kernel.blocking.run(slice).await?;
                self.put(term, text, continued.clone());
                scan = Some(continued);
            }
            matches.extend(scan.map(|scan| (text.to_owned(), scan.pattern.map(|_| scan.topics))));
        }
        Ok(Some(matches))
    }

    fn get(&self, term: Term, text: &str) -> Option<Scan> {
        let cache = self.cache.lock();
        cache.scans.get(text).filter(|_| cache.term == Some(term)).cloned()
    }

    fn put(&self, term: Term, text: &str, scan: Scan) {
        let bytes = |scan: &Scan| {
            let automaton = scan.pattern.as_ref().map_or(0, Pattern::bytes);
            ENTRY_BYTES + text.len() + automaton + size_of_val(&*scan.topics)
        };
        let mut cache = self.cache.lock();
        // A recovery may give an id to another topic.
        if cache.term != Some(term) || cache.bytes > CACHE_BYTES_MAX {
            *cache = Cache { term: Some(term), ..Cache::default() };
        }
        cache.bytes += bytes(&scan);
        let old = cache.scans.insert(text.to_owned(), scan);
        cache.bytes -= old.as_ref().map_or(0, bytes);
    }
}

impl Scan {
    fn new(text: &str) -> Self {
        Self { pattern: Pattern::of_topics(text), next: CatalogId(0), topics: Arc::default() }
    }

    fn is_complete(&self, state: &BrokerState) -> bool {
        self.pattern.is_err() || state.catalog_topics_from(self.next, 1).is_empty()
    }

    /// Compares further topics, for one [`SLICE`].
    fn continued(self, state: &BrokerState) -> Self {
        let Ok(pattern) = self.pattern.clone() else { return self };
        let (until, mut matches) = (Instant::now() + SLICE, pattern.matcher());
        let (mut next, mut found) = (self.next, Vec::new());
        loop {
            let page = state.catalog_topics_from(next, PAGE_TOPICS);
            for (id, topic) in &page {
                let name = topic.entry.name.as_str();
                if is_kafka_topic(name) && name != ledgermq_access::AUDIT_TOPIC && matches(name) {
                    found.push(*id);
                }
                next = CatalogId(id.get().saturating_add(1));
                if Instant::now() >= until {
                    return Self { next, topics: [&self.topics, &found[..]].concat().into(), ..self };
                }
            }
            if page.len() < PAGE_TOPICS {
                break;
            }
        }
        if found.is_empty() {
            return Self { next, ..self };
        }
        let remaining = self.topics.iter().copied().filter(|id| state.catalog_topic_by_id(*id).is_some());
        Self { next, topics: remaining.chain(found).collect(), ..self }
    }
}
