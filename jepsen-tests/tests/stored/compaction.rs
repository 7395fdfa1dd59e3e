//! Checks `compaction-13f8ec9.tar.zst`, whose queue is in the middle of its second compaction pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt as _;

use anyhow::Result;
use ledgermq_cluster::{Member, http_get};
use ledgermq_common::FeatureLevel;
use serde::Deserialize;

use crate::archives::{Start, open};
use crate::kafka::Client;
use crate::support::{Brokers, NODES, eventually, utf8};

#[derive(Deserialize)]
struct Manifest {
    value_bytes: usize,
    /// Keys and values by offset.
    sent: Vec<(String, Option<String>)>,
}

fn open_paused(start: Start) -> Result<(Brokers, Manifest)> {
    let pause = |config: String| config.replace("retention_check_ms = 200", "retention_check_ms = 3600000");
    let (brokers, manifest) = open("compaction-13f8ec9", start, pause)?;
    Ok((brokers, serde_json::from_value(manifest)?))
}

#[test]
fn a_leader_with_a_damaged_index_hides_no_record_and_rebuilds_the_index() -> Result<()> {
    let (mut brokers, manifest) = open_paused(Start::AllData)?;
    for (member, prefix) in NODES.into_iter().zip(["run-", "keys-"]) {
        brokers.lead(1, member);
        manifest.check_records(&brokers, member)?;
        let derived = fs::read_dir(brokers.bed.cluster.data_dir(member).join("groups/1/derived"))?;
        for item in derived.flatten().filter(|item| item.file_name().to_string_lossy().starts_with(prefix)) {
            // In an index run, this is the key of the first queue or lane. A checkpoint may have deleted the file.
            if let Ok(file) = fs::File::options().write(true).open(item.path()) {
                file.write_all_at(b"damage", 64)?;
            }
        }
        manifest.check_keys(&brokers)?;
        manifest.check_records(&brokers, member)?;
        let http = brokers.bed.cluster.http_address(member)?;
        eventually("the metric", || {
            let metrics = brokers.runtime.block_on(http_get(&http, "/metrics")).ok()?.body;
            let line = metrics.lines().find(|line| line.starts_with("ledgermq_derived_damage_total"))?;
            (!line.ends_with(" 0")).then_some(())
        });
        brokers.lead(1, member);
        manifest.check_records(&brokers, member)?;
    }
    brokers.passed()
}

#[test]
fn deadlines_of_compaction_expire_no_messages_before_the_level_is_raised() -> Result<()> {
    let limit = |config: String| config.replace("[topics]\n", "[topics]\nretention_bytes = 201326592\n");
    let (mut brokers, _) = open("compaction-13f8ec9", Start::AllData, limit)?;
    brokers.lead(1, NODES[0]);
    brokers.run("admin topic create orders --queues 1");
    brokers.run("admin topic set orders --retention 3d");
    brokers.run("send --topic orders --body unconsumed");
    brokers.run("admin topic set table max.compaction.lag.ms=1");
    let (mut client, log) = (Client::of(&brokers.node(NODES[0])?), brokers.bed.cluster.log_path(NODES[0]));
    let mut is_compacted = || {
        let records = client.read("table", 0, 0);
        records.iter().filter(|record| record.key.as_deref() == Some(b"counter")).count() == 1
    };
    let is_overdue = || fs::read_to_string(&log).expect("a log").contains("compaction is overdue");
    // Each pass copies 11 MiB.
    for number in 0..20 {
        brokers.run(&format!("send --topic table --key counter --body {number}"));
        eventually("a pass or a warning", || (is_overdue() || is_compacted()).then_some(()));
    }
    assert_eq!(Client::of(&brokers.node(NODES[0])?).offset("orders", 0, -2).offset, 0, "the order is lost");
    assert!(is_overdue());
    brokers.admin("cluster upgrade");
    eventually("compaction", || is_compacted().then_some(()));
    brokers.passed()
}

pub fn check(start: Start) -> Result<()> {
    let (mut brokers, manifest) = open_paused(start)?;
    // The first pass removed offset 588. The second one removes 8 and 592, and has reached only the former.
    let obsolete = manifest.check_records(&brokers, NODES[0])?;
    assert_eq!([588, 8, 592].map(|offset| obsolete.contains(&offset)), [false, false, true]);
    manifest.check_keys(&brokers)?;

    brokers.admin("cluster upgrade");
    assert_eq!(brokers.admin("cluster status")["groups"][0]["feature_level"], FeatureLevel::NEWEST.get());
    manifest.check_records(&brokers, NODES[0])?;
    for member in NODES {
        brokers.bed.cluster.set(member, "topics", "retention_check_ms", 200)?;
        brokers.restart(member)?;
    }
    for member in NODES {
        brokers.lead(1, member);
        eventually("the end of the compaction", || {
            manifest.check_records(&brokers, member).expect("a node").is_empty().then_some(())
        });
    }
    manifest.check_keys(&brokers)?;
    brokers.passed()
}

impl Manifest {
    fn value(&self, offset: usize) -> Option<String> {
        let padded = |value: &String| value.clone() + &".".repeat(self.value_bytes - value.len());
        self.sent[offset].1.as_ref().map(padded)
    }

    fn latest_offsets(&self) -> BTreeMap<&str, usize> {
        self.sent.iter().map(|(key, _)| key.as_str()).zip(0..).collect()
    }

    /// Returns the offsets of the records that compaction has yet to remove. The topic keeps its tombstones.
    fn check_records(&self, brokers: &Brokers, member: Member) -> Result<BTreeSet<usize>> {
        let mut offsets = BTreeSet::new();
        for record in Client::of(&brokers.node(member)?).read("table", 0, 0) {
            let offset = usize::try_from(record.offset)?;
            assert!(offsets.last() < Some(&offset), "offset {offset} is a duplicate or out of order");
            assert_eq!(record.key.as_deref(), Some(self.sent[offset].0.as_bytes()), "offset {offset}");
            assert!(utf8(record.value.as_deref()) == self.value(offset), "offset {offset} lost its value");
            offsets.insert(offset);
        }
        for (key, offset) in self.latest_offsets() {
            assert!(offsets.remove(&offset), "the latest record of {key}, at offset {offset}, is lost");
        }
        Ok(offsets)
    }

    fn check_keys(&self, brokers: &Brokers) -> Result<()> {
        let web = brokers.bed.cluster.web_address(NODES[0])?;
        for (key, offset) in self.latest_offsets() {
            let found = brokers.runtime.block_on(http_get(&web, &format!("/v1/topics/table/keys/{key}")))?;
            match &self.sent[offset].1 {
                Some(value) => {
                    assert!(found.body.contains(&format!("{value}.")), "{key} is lost: {:.200}", found.body)
                }
                None => assert_eq!(found.status, 404, "the deletion of {key} is lost"),
            }
        }
        Ok(())
    }
}
