//! What a message costs a broker and our client, in allocations and their bytes: a copy of a body, a large future or
//! one more layer shows here, whatever the machine's speed.
//!
//! Requests go one at a time to a broker without peers, and the median counts, so timers and tables that grow do not.
//! The bounds are about a sixth above what `cargo test --test allocations -- --nocapture` prints.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ledgermq_broker::{Broker, BrokerConfig};
use ledgermq_client::{Client, ClientOptions, ConsumerOptions, Message};

const REQUESTS: usize = 101;
const MEASURES: [&str; 4] = ["broker allocations", "broker bytes", "client allocations", "client bytes"];
/// Messages of 1 KiB in a request; the bounds for one message sent, and for one received and acknowledged.
const BOUNDS: [(usize, Cost, Cost); 2] = [
    (1, [114, 27_500, 30, 7_800], [287, 71_000, 77, 13_400]),
    // A batch record is copied once more when it is packed, and once when it is opened.
    (32, [5, 5_200, 8, 2_300], [22, 8_300, 17, 3_900]),
];

type Cost = [usize; MEASURES.len()];

static COUNTED: [AtomicUsize; MEASURES.len()] = [const { AtomicUsize::new(0) }; MEASURES.len()];

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is passed on to the system's allocator as it came, and counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let first = if IS_CLIENT.get() { 2 } else { 0 };
        COUNTED[first].fetch_add(1, Relaxed);
        COUNTED[first + 1].fetch_add(layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        unsafe { System.dealloc(memory, layout) }
    }
}

async fn cost_per_message(messages: usize, request: impl AsyncFn()) -> Cost {
    let mut costs = Vec::with_capacity(REQUESTS);
    for _ in 0..REQUESTS {
        // Boxed, so that the size of the client's future counts.
        Box::pin(request()).await;
        costs.push(COUNTED.each_ref().map(|counted| counted.swap(0, Relaxed)));
    }
    std::array::from_fn(|measure| {
        costs.sort_by_key(|cost| cost[measure]);
        costs[REQUESTS / 2][measure].div_ceil(messages)
    })
}

#[test]
fn a_message_allocates_no_more_than_its_bound() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = ledgermq_cluster::free_ports(3)?;
    let mut config = BrokerConfig::default();
    [config.listen.client, config.listen.peer, config.listen.http] =
        std::array::from_fn(|at| format!("127.0.0.1:{}", ports[at]));
    config.storage.data_dir = dir.path().join("broker");
    config.storage.segment_size_bytes = 32 << 20;
    config.topics.auto_create = true;
    let endpoint = config.listen.client.clone();
    let servers = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let broker = servers.block_on(Broker::start(config))?;
    IS_CLIENT.set(true);
    let exceeded =
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(exceeded(&endpoint))?;
    servers.block_on(broker.shutdown());
    assert!(exceeded.is_empty(), "{exceeded:#?}");
    Ok(())
}

async fn exceeded(endpoint: &str) -> anyhow::Result<Vec<String>> {
    let client = Client::connect(endpoint, ClientOptions::default()).await?;
    let (producer, message) = (client.producer(), Message::new("orders", vec![b'.'; 1024]));
    let consumer = client.simple_consumer(ConsumerOptions::new("billing").subscribe("orders", "*"));
    let mut exceeded = Vec::new();
    for (batch, send_bounds, consume_bounds) in BOUNDS {
        let send = async || drop(producer.send_many(vec![message.clone(); batch]).await.expect("stored"));
        let consume = async || {
            let messages = consumer.receive(batch as u32).await.expect("received");
            assert_eq!(consumer.ack_many(&messages).await.iter().flatten().count(), batch);
        };
        for (path, cost, bounds) in [
            ("sent", cost_per_message(batch, send).await, send_bounds),
            ("consumed", cost_per_message(batch, consume).await, consume_bounds),
        ] {
            println!("{path} by {batch}: {cost:?}");
            for ((measure, cost), bound) in MEASURES.iter().zip(cost).zip(bounds) {
                if cost > bound {
                    exceeded.push(format!(
                        "{path} by {batch}: {cost} {measure} for a message; the bound is {bound}"
                    ));
                }
            }
        }
    }
    Ok(exceeded)
}
