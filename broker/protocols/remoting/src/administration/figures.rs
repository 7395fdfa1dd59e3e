//! The statistics of a broker group: GET_BROKER_RUNTIME_INFO (28) and VIEW_BROKER_STATS_DATA (315).

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ledgermq_admin::Cluster;
use ledgermq_admin::node::{self, Statistics};
use ledgermq_common::GroupName;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::excerpt;
use ledgermq_remoting::bodies::{Body as _, Counter, Counters, KeyValues};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::{Frame, SERVER_VERSION};
use ledgermq_remoting::headers::{CounterRequest, Header as _};

use super::no_replica;
use crate::messages::signed;
use crate::refusal::Refusal;

/// 28.
pub async fn runtime_info(
    admin: &Cluster,
    group: &GroupName,
    now: UnixMillis,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let figures = admin.statistics(group).await.ok_or_else(|| no_replica(group))?;
    let table = runtime(&figures, now);
    Ok(request.answer(response::SUCCESS).with_body(KeyValues { table }.write()))
}

/// 315.
pub async fn counter(admin: &Cluster, group: &GroupName, request: &Frame) -> Result<Frame, Refusal> {
    let asked = CounterRequest::read(&request.ext)?;
    let unknown = || {
        let (name, key) = (excerpt(&asked.name), excerpt(&asked.key));
        Refusal::new(response::SYSTEM_ERROR, format!("there is no counter {name} of {key}"))
    };
    let counter = counter_named(&asked.name, &asked.key).ok_or_else(unknown)?;
    let counted = admin.counter(group, counter).await.ok_or_else(unknown)?;
    let [stats_minute, stats_hour, stats_day] = counted.map(|of| Counter {
        sum: signed(of.sum),
        tps: of.per_s,
        // RocketMQ has nothing here either for counters like these.
        avgpt: 0.0,
    });
    Ok(request.answer(response::SUCCESS).with_body(Counters { stats_minute, stats_hour, stats_day }.write()))
}

/// The key of a counter is `TOPIC`, or `TOPIC@GROUP`.
fn counter_named(name: &str, key: &str) -> Option<node::Counter> {
    let in_bytes = name.ends_with("_SIZE");
    let consumption = key.split_once('@').map(|(topic, group)| (topic.to_owned(), group.to_owned()));
    Some(match (name, consumption) {
        ("TOPIC_PUT_NUMS" | "TOPIC_PUT_SIZE", _) => node::Counter::Stored { topic: key.to_owned(), in_bytes },
        ("GROUP_GET_NUMS" | "GROUP_GET_SIZE", Some((topic, consumer_group))) => {
            node::Counter::Consumed { topic, consumer_group, in_bytes }
        }
        ("SNDBCK_PUT_NUMS", Some((topic, consumer_group))) => {
            node::Counter::Retried { topic, consumer_group }
        }
        ("BROKER_PUT_NUMS", _) => node::Counter::AllStored,
        ("BROKER_GET_NUMS", _) => node::Counter::AllConsumed,
        _ => return None,
    })
}

/// By which RocketMQ counts how long it took to store messages.
const DURATIONS: [&str; 13] = [
    "<=0ms",
    "0~10ms",
    "10~50ms",
    "50~100ms",
    "100~200ms",
    "200~500ms",
    "500ms~1s",
    "1~2s",
    "2~3s",
    "3~4s",
    "4~5s",
    "5~10s",
    "10s~",
];

/// Every key that `mqadmin` and the exporter read without a look whether it is there. What has no meaning
/// here, as thread pools, is 0.
fn runtime(figures: &Statistics, now: UnixMillis) -> BTreeMap<String, String> {
    const NOTHING_HERE: [&str; 20] = [
        "ackThreadPoolQueueHeadWaitTimeMills",
        "ackThreadPoolQueueSize",
        "dispatchBehindBytes",
        "dispatchMaxBuffer",
        "getMessageEntireTimeMax",
        "pageCacheLockTimeMills",
        "pullThreadPoolQueueCapacity",
        "pullThreadPoolQueueHeadWaitTimeMills",
        "pullThreadPoolQueueSize",
        "putMessageAverageSize",
        "putMessageEntireTimeMax",
        "putMessageSizeTotal",
        "queryThreadPoolQueueCapacity",
        "queryThreadPoolQueueHeadWaitTimeMills",
        "queryThreadPoolQueueSize",
        "remainTransientStoreBufferNumbs",
        "sendThreadPoolQueueCapacity",
        "sendThreadPoolQueueHeadWaitTimeMills",
        "sendThreadPoolQueueSize",
        "consumeQueueDiskRatio",
    ];
    let rates = |rates: [f64; 3]| rates.map(|rate| format!("{rate:.2}")).join(" ");
    let [stored, today, yesterday] = figures.stored;
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    let used = figures.disk_bytes.saturating_sub(figures.free_bytes);
    let ratio = used as f64 / figures.disk_bytes.max(1) as f64;
    let consumed = figures.consumed.to_string();
    let mut table: BTreeMap<String, String> =
        NOTHING_HERE.iter().map(|key| ((*key).to_owned(), "0".to_owned())).collect();
    let known = [
        ("bootTimestamp", figures.started.get().to_string()),
        ("startAcceptSendRequestTimeStamp", figures.started.get().to_string()),
        ("brokerActive", "true".to_owned()),
        ("brokerVersion", SERVER_VERSION.to_string()),
        ("brokerVersionDesc", format!("LedgerMQ_{}", ledgermq_common::RELEASE)),
        ("commitLogDirCapacity", {
            let (total, free) = (gib(figures.disk_bytes), gib(figures.free_bytes));
            format!("Total : {total:.1} GiB, Free : {free:.1} GiB.")
        }),
        ("commitLogDiskRatio", format!("{ratio:.4}")),
        ("commitLogMaxOffset", figures.log_ends.to_string()),
        ("commitLogMinOffset", figures.log_begins.to_string()),
        ("earliestMessageTimeStamp", figures.earliest.unwrap_or(now).get().to_string()),
        ("getFoundTps", rates(figures.consumed_per_s)),
        ("getMissTps", rates([0.0; 3])),
        ("getTotalTps", rates(figures.consumed_per_s)),
        // As older tools spell it, and as newer ones do.
        ("getTransferedTps", rates(figures.consumed_per_s)),
        ("getTransferredTps", rates(figures.consumed_per_s)),
        ("msgGetTotalTodayMorning", consumed.clone()),
        ("msgGetTotalTodayNow", consumed.clone()),
        ("msgGetTotalYesterdayMorning", consumed),
        ("msgPutTotalTodayMorning", today.to_string()),
        ("msgPutTotalTodayNow", stored.to_string()),
        ("msgPutTotalYesterdayMorning", yesterday.to_string()),
        ("putMessageDistributeTime", DURATIONS.map(|range| format!("[{range}]:0 ")).concat()),
        ("putMessageTimesTotal", stored.to_string()),
        ("putTps", rates(figures.stored_per_s)),
        ("remainHowManyDataToFlush", "0 B".to_owned()),
        ("runtime", length(now.saturating_ms_since(figures.started))),
    ];
    table.extend(known.map(|(key, value)| (key.to_owned(), value)));
    table
}

/// As RocketMQ writes it.
fn length(ms: u64) -> String {
    let mut text = String::from("[ ");
    let parts = [
        (86_400_000, u64::MAX, "days"),
        (3_600_000, 24, "hours"),
        (60_000, 60, "minutes"),
        (1000, 60, "seconds"),
    ];
    for (at, (unit_ms, most, name)) in parts.into_iter().enumerate() {
        let _ = write!(text, "{}{} {name}", if at > 0 { ", " } else { "" }, ms / unit_ms % most);
    }
    text + " ]"
}
