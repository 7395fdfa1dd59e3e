//! A broker group of which this process has a replica: the kernel and all features. Nothing else imports this layer.
//!
//! | Module | Content |
//! |---|---|
//! | [`executor`], [`operations`] | the dispatch tables of requests and of administrative operations |
//! | [`background`] | the list of background tasks, and their runner |
//! | [`events`], [`transfer`] | where features meet: each event names every feature |
//! | [`time`] | reacts to a wrong clock |
//! | [`roster`] | changes of the group's members |
//! | [`api`], [`figures`] | what the process calls and reads |

mod api;
pub mod background;
pub(crate) mod events;
pub(crate) mod executor;
mod figures;
mod operations;
pub mod roster;
mod time;
mod transfer;

use std::sync::Arc;

use crate::access::AccessControl;
use crate::audit_log::AuditLog;
use crate::backup::Backup;
use crate::consumers::Consumers;
use crate::coordinator::Coordinator;
use crate::delivery::Delivery;
use crate::directory::DirectoryHost;
use crate::growth::Resizer;
use crate::histories::HistoryFollower;
use crate::inspect::Inspector;
use crate::kafka::Kafka;
use crate::kernel::{Kernel, Parts};
use crate::mqtt::Mqtt;
use crate::offsets::Offsets;
use crate::produce::Producers;
use crate::record_batches::RecordBatches;
use crate::removal::Remover;
use crate::retention::Retainer;
use crate::timers::Timers;
use crate::topics::Topics;
use crate::traffic::History;
use crate::transactions::Transactions;

pub struct HostedGroup {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    timers: Arc<Timers>,
    transactions: Arc<Transactions>,
    access_control: Arc<AccessControl>,
    audit_log: Arc<AuditLog>,
    offsets: Arc<Offsets>,
    coordinator: Arc<Coordinator>,
    delivery: Arc<Delivery>,
    producers: Arc<Producers>,
    record_batches: Arc<RecordBatches>,
    retainer: Arc<Retainer>,
    backup: Arc<Backup>,
    directory: Arc<DirectoryHost>,
    resizer: Arc<Resizer>,
    kafka: Arc<Kafka>,
    mqtt: Arc<Mqtt>,
    follower: Arc<HistoryFollower>,
    remover: Arc<Remover>,
    inspector: Arc<Inspector>,
}

impl HostedGroup {
    pub fn new(parts: Parts) -> Arc<Self> {
        let (kernel, announce) = Kernel::new(parts);
        let history = Arc::default();
        let consumers = Consumers::new(&kernel);
        let topics = Topics::new(&kernel, &consumers);
        let timers = Timers::new(&kernel);
        let transactions = Transactions::new(&kernel);
        let access_control = AccessControl::new(&kernel);
        let audit_log = AuditLog::new(&kernel, &access_control);
        let offsets = Offsets::new(&kernel, &history, &consumers, &topics, &timers);
        let coordinator = Coordinator::new(&kernel, &consumers, &topics);
        let delivery = Delivery::new(&kernel, &history, &consumers, &topics, &offsets, &coordinator);
        let kafka = Kafka::new(&kernel);
        let producers =
            Producers::new(&kernel, &history, &consumers, &topics, &timers, &transactions, kafka.clone());
        let record_batches = RecordBatches::new(&kernel, &history, &producers);
        let retainer = Retainer::new(&kernel, &consumers);
        let backup = Backup::new(&kernel, &retainer);
        let directory = DirectoryHost::new(&kernel, &consumers, &topics);
        let resizer = Resizer::new(&kernel, &consumers, &delivery);
        let mqtt = Mqtt::new(&kernel, &history);
        let follower = HistoryFollower::new(&kernel, &mqtt);
        let remover = Remover::new(&kernel, &producers, &resizer);
        let inspector = Inspector::new(&kernel, &history, &consumers, &coordinator, &kafka);
        let hosted = Arc::new(Self {
            kernel,
            history,
            consumers,
            topics,
            timers,
            transactions,
            access_control,
            audit_log,
            offsets,
            coordinator,
            delivery,
            producers,
            record_batches,
            retainer,
            backup,
            directory,
            resizer,
            kafka,
            mqtt,
            follower,
            remover,
            inspector,
        });
        tokio::spawn(events::follow_leadership(Arc::downgrade(&hosted), announce));
        hosted
    }
}
