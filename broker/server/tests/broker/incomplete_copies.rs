//! A backup or a new replica has every retained message, or is rejected with the reason.

use std::path::{Path, PathBuf};

use ledgermq_backup::{Backup, Run, Store};
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::GroupEntry;
use ledgermq_broker::process::restore::{self, RestoreError};
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::change_members_request::Change;
use ledgermq_proto::admin::{
    AddGroupRequest, BackupChunk, BackupEntries, ChangeMembersRequest, CreateTopicRequest,
    DeleteTopicRequest, ReadBackupRequest,
};
use ledgermq_proto::rocketmq::Code;
use ledgermq_state::{Command, ReleaseLog};
use prost::Message as _;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

use crate::repairs::flip_bit;
use crate::support::client::{Pull, Receive, id, message};
use crate::support::{Client, Cluster, Node, eventually};

/// Inside the checksummed head of a snapshot file.
const IN_HEAD: u64 = 50;

fn purging(config: &mut BrokerConfig) {
    config.topics.default_queues = 1;
    config.topics.retention_check_ms = 100;
    config.storage.purge_margin_entries = 1_000;
}

pub(crate) async fn admin(node: &Node) -> AdminClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.client_addr())).expect("an address");
    AdminClient::new(endpoint.connect().await.expect("a broker")).max_decoding_message_size(usize::MAX)
}

/// Leaves every replica with a purged log, a base snapshot, and a newer snapshot. The message "first" of topic
/// `kept` lies between the two snapshots, and "last" after both.
fn purge_and_retain(cluster: &Cluster, runtime: &Runtime) {
    let snapshot_all = async || {
        let applied = cluster.nodes.iter().filter_map(|node| node.hosted().group().status().applied).max();
        for node in &cluster.nodes {
            eventually("the replica to apply", || {
                (node.hosted().group().status().applied >= applied).then_some(())
            });
            node.hosted().group().snapshot_now().await.expect("a snapshot");
        }
    };
    runtime.block_on(async {
        let leader = &cluster.nodes[cluster.leader()];
        let client = Client::connect(&leader.client_addr()).await;
        let large = "x".repeat(1 << 20);
        for number in 0..36 {
            client.send(message("bulk", &format!("large {number}"), &large)).await;
            if number == 32 {
                snapshot_all().await;
            }
        }
        client.send(message("kept", "first", "body")).await;
        let request = DeleteTopicRequest { name: "bulk".to_owned() };
        admin(leader).await.delete_topic(request).await.expect("deleted");
        // More entries than the purge margin. Concurrent sends would share them.
        for number in 0..1_121 {
            client.send(message("margin", &number.to_string(), "body")).await;
        }
        snapshot_all().await;
        client.send(message("kept", "last", "body")).await;
    });
    for node in &cluster.nodes {
        eventually("the first segment to be deleted, and one base snapshot to remain", || {
            let status = node.hosted().group().status();
            let base = log_of(node).join(format!("snapshots/snapshot-{:020}", status.purged?.get()));
            // The purge may pause at the replica's own snapshot at the start of the segment. The next one is then
            // a base too, and the replica stays complete without the first.
            let has_one_base = matches!(&snapshots(node)[..], [first, _] if *first == base);
            (status.physical_start.get() >= 32 << 20 && has_one_base).then_some(())
        });
    }
}

pub(crate) fn log_of(node: &Node) -> PathBuf {
    node.config.storage.data_dir.join("groups/1/log")
}

/// Oldest first.
fn snapshots(node: &Node) -> Vec<PathBuf> {
    let files = std::fs::read_dir(log_of(node).join("snapshots")).expect("a directory");
    let files = files.map(|file| file.expect("an entry").path());
    let mut found: Vec<_> = files.filter(|file| file.to_string_lossy().contains("/snapshot-")).collect();
    found.sort();
    found
}

/// `alter` sees each chunk of log entries before it is written.
pub(crate) async fn back_up(
    node: &Node,
    groups: &[&str],
    to: &Path,
    alter: impl Fn(&mut BackupChunk),
) -> Result<(), tonic::Status> {
    let run = Run::begin(to, "test").expect("a directory");
    for (id, name) in (1..).zip(groups) {
        let mut group = run.group(id, name).expect("a directory");
        let mut pieces = admin(node).await.read_backup(group.request()).await?.into_inner();
        while let Some(mut piece) = pieces.message().await? {
            if let Some(Piece::Chunk(chunk @ BackupChunk { segment: Some(_), .. })) = &mut piece.piece {
                alter(chunk);
            }
            group.take(piece).expect("written");
        }
        group.finish().expect("complete");
    }
    run.finish((1..).zip(groups).map(|(id, _)| id).collect(), None).expect("written");
    Ok(())
}

fn kept(node: &Node, runtime: &Runtime) -> (Code, Vec<String>) {
    let pull =
        async { Client::connect(&node.client_addr()).await.pull("kept", "readers", Pull::default()).await };
    let (code, messages, _) = runtime.block_on(pull);
    (code, messages.iter().map(|message| id(message).to_owned()).collect())
}

fn all_kept() -> (Code, Vec<String>) {
    (Code::Ok, vec!["first".to_owned(), "last".to_owned()])
}

pub(crate) fn metric(node: &Node, name: &str) -> u64 {
    let (_, text) = node.http("/metrics");
    let line = text.lines().find(|line| line.starts_with(name));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

#[test]
fn a_sole_replica_without_its_base_snapshot_rejects_backups_and_new_replicas() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, purging));
    purge_and_retain(&cluster, &runtime);
    let node = &mut cluster.nodes[0];
    let base = snapshots(node).remove(0);
    let intact = std::fs::read(&base).expect("a snapshot");
    let in_body = intact.len() as u64 - 40;
    for damage in [Some(IN_HEAD), Some(in_body), None] {
        node.shut_down();
        std::fs::write(&base, &intact).expect("written");
        match damage {
            Some(at) => flip_bit(&base, at),
            None => std::fs::remove_file(&base).expect("deleted"),
        }
        node.start();
        node.wait_ready();
        assert_eq!(kept(node, &runtime), all_kept());

        let to = tempfile::tempdir().expect("a directory");
        let backup = runtime.block_on(back_up(node, &["g"], to.path(), |_| {}));
        let change = Some(Change::AddAt("127.0.0.1:1".to_owned()));
        let add = ChangeMembersRequest { group: "g".to_owned(), node: 2, change, ..Default::default() };
        let added = runtime.block_on(async { admin(node).await.change_members(add).await });
        for rejected in [backup.expect_err("an incomplete backup"), added.expect_err("an incomplete replica")]
        {
            assert_eq!(rejected.code(), tonic::Code::FailedPrecondition, "{damage:?}: {rejected}");
            assert!(rejected.message().contains("the base snapshot at entry"), "{damage:?}: {rejected}");
        }
    }
    eventually("the metric", || (metric(node, "ledgermq_replica_incomplete") == 1).then_some(()));
    assert!(node.http("/readyz").1.contains("cannot be copied"));
}

#[test]
fn a_leader_whose_base_snapshot_names_a_damaged_file_is_replaced() {
    let runtime = Runtime::new().expect("a runtime");
    let cluster = Cluster::start_with(3, |config| {
        purging(config);
        config.storage.scrub_interval_s = 1;
    });
    purge_and_retain(&cluster, &runtime);
    let node = &cluster.nodes[cluster.leader()];
    for directory in std::fs::read_dir(log_of(node).join("snapshots/files")).expect("named files") {
        for file in std::fs::read_dir(directory.expect("an entry").path()).expect("a directory") {
            // A new file: the old one is also a part of the derived state.
            let file = file.expect("an entry").path();
            std::fs::remove_file(&file).expect("deleted");
            std::fs::write(&file, [0xff; 4096]).expect("written");
        }
    }

    eventually("the log to be set aside", || log_of(node).with_extension("damaged").is_dir().then_some(()));
    node.wait_ready();
    let leader = cluster.nodes[cluster.leader()].hosted();
    let handed = leader.group().hand_over_to(node.config.node_id(), crate::support::PATIENCE);
    runtime.block_on(handed).expect("the repaired replica leads");
    assert_eq!(kept(node, &runtime), all_kept());
    assert_eq!(node.hosted().group().check_complete(), Ok(()));
}

#[test]
fn a_leader_without_its_base_snapshot_does_not_fill_a_new_replica() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(3, purging);
    purge_and_retain(&cluster, &runtime);
    for node in &mut cluster.nodes {
        node.shut_down();
    }
    std::fs::remove_file(snapshots(&cluster.nodes[0]).remove(0)).expect("deleted");
    std::fs::remove_dir_all(&cluster.nodes[2].config.storage.data_dir).expect("a lost disk");
    cluster.nodes[0].start();
    cluster.nodes[1].start();
    cluster.nodes[0].hosted().group().check_complete().expect_err("it has no other base");
    // It transfers leadership away once, and then backs off for long enough to be asked for the log.
    let give_to = |from: &Node, to: &Node| {
        let from = from.hosted();
        drop(runtime.block_on(from.group().hand_over_to(to.config.node_id(), crate::support::PATIENCE)));
    };
    for _ in 0..2 {
        eventually("the complete replica to lead", || cluster.nodes[1].leads("g").then_some(()));
        give_to(&cluster.nodes[1], &cluster.nodes[0]);
    }

    cluster.nodes[2].start();
    cluster.nodes[2].wait_ready();
    assert_eq!(cluster.nodes[2].hosted().group().check_complete(), Ok(()));
    assert!(!log_of(&cluster.nodes[2]).with_extension("damaged").exists(), "its first copy was incomplete");
}

#[test]
fn a_backup_that_lacks_retained_messages_is_detected_and_restored_only_on_request() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, purging));
    purge_and_retain(&cluster, &runtime);
    let (complete, incomplete) =
        (tempfile::tempdir().expect("a place"), tempfile::tempdir().expect("a place"));
    // Like the backups of earlier releases, its log starts after the offset from which it retains messages.
    let release_nothing = |chunk: &mut BackupChunk| {
        let mut entries = BackupEntries::decode(chunk.content.clone()).expect("entries");
        for entry in &mut entries.entries {
            if let Ok((at, Command::ReleaseLog(_))) = Command::decode(&entry.payload) {
                entry.payload = Command::ReleaseLog(ReleaseLog { below: Default::default() }).encode(at);
            }
        }
        chunk.content = entries.encode_to_vec().into();
        chunk.crc32c = crc32c::crc32c(&chunk.content);
    };
    let node = &mut cluster.nodes[0];
    runtime.block_on(back_up(node, &["g"], complete.path(), |_| {})).expect("a backup");
    runtime.block_on(back_up(node, &["g"], incomplete.path(), release_nothing)).expect("a backup");
    let check = |directory: &Path| {
        restore::check(&Backup::open(&Store::directory(directory)).expect("a backup").groups[0])
    };
    check(complete.path()).expect("complete");
    assert!(matches!(check(incomplete.path()), Err(RestoreError::Incomplete(_))));

    node.shut_down();
    std::fs::remove_dir_all(&node.config.storage.data_dir).expect("deleted");
    let rejected = runtime.block_on(restore::restore(
        &node.config,
        &Store::directory(incomplete.path()),
        restore::Target::default(),
        false,
    ));
    assert!(matches!(rejected, Err(RestoreError::Incomplete(_))), "{rejected:?}");
    assert!(!node.config.storage.data_dir.exists(), "a rejected restore changes nothing");
    runtime
        .block_on(restore::restore(
            &node.config,
            &Store::directory(incomplete.path()),
            restore::Target::default(),
            true,
        ))
        .expect("restored");
    node.start();
    node.wait_ready();
    assert_eq!(kept(node, &runtime), all_kept());
    assert_eq!(node.hosted().group().check_complete(), Ok(()));
}

#[test]
fn a_restore_beside_running_members_changes_nothing_and_one_with_an_added_group_succeeds() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(1, |config| {
        let added = GroupEntry { id: 2, name: "h".to_owned(), standby: true, ..config.groups[0].clone() };
        config.groups.push(added);
    });
    let (node, backup) = (&mut cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    runtime.block_on(async {
        let add = AddGroupRequest { group: "h".to_owned(), ..Default::default() };
        admin(node).await.add_group(add).await.expect("added");
        let create = CreateTopicRequest { name: "t".to_owned(), ..Default::default() };
        admin(node).await.create_topic(create).await.expect("created");
        back_up(node, &["g", "h"], backup.path(), |_| {}).await.expect("a backup");
    });
    let mut elsewhere = node.config.clone();
    elsewhere.storage.data_dir.set_file_name("elsewhere");
    let rejected = runtime.block_on(restore::restore(
        &elsewhere,
        &Store::directory(backup.path()),
        restore::Target::default(),
        false,
    ));
    assert!(rejected.expect_err("a member runs").to_string().contains("node 1 runs"));
    assert!(!elsewhere.storage.data_dir.exists());

    node.shut_down();
    node.config = elsewhere;
    runtime
        .block_on(restore::restore(
            &node.config,
            &Store::directory(backup.path()),
            restore::Target::default(),
            false,
        ))
        .expect("restored");
    node.start();
    node.wait_ready();
    let read = ReadBackupRequest { group: "h".to_owned(), ..Default::default() };
    runtime.block_on(async {
        admin(node).await.read_backup(read).await.expect("the group has a leader");
        let status = admin(node).await.cluster_status(ledgermq_proto::admin::ClusterStatusRequest {}).await;
        assert!(status.expect("a status").into_inner().groups.iter().all(|group| !group.standby));
    });
}

#[test]
fn reads_of_a_corrupt_message_fail_instead_of_skipping_it() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(1, |config| config.topics.default_queues = 1);
    let node = &mut cluster.nodes[0];
    runtime.block_on(async {
        let client = Client::connect(&node.client_addr()).await;
        // The next append writes the log's last block again from memory, which would repair it.
        let filler = "x".repeat(8 << 10);
        for (id, body) in [("first", "body"), ("corrupt", "find this body"), ("last", &filler)] {
            client.send(message("kept", id, body)).await;
        }
    });
    node.shut_down();
    node.start();
    node.wait_ready();
    let segment = log_of(node).join(format!("{:020}.log", 0));
    let bytes = std::fs::read(&segment).expect("a segment");
    flip_bit(&segment, bytes.windows(14).position(|at| at == b"find this body").expect("stored") as u64);

    assert_eq!(kept(node, &runtime), (Code::Ok, vec!["first".to_owned()]));
    runtime.block_on(async {
        let client = Client::connect(&node.client_addr()).await;
        let at = |offset| Pull { offset, ..Pull::default() };
        assert_eq!(client.pull("kept", "readers", at(1)).await.0, Code::InternalServerError);
        assert_eq!(client.pull("kept", "readers", at(2)).await.1.len(), 1);
        let mut codes = Vec::new();
        for _ in 0..3 {
            codes.push(client.receive("kept", "workers", Receive { batch: 1, ..Receive::default() }).await.0);
        }
        assert_eq!(codes, [Code::Ok, Code::InternalServerError, Code::Ok]);
    });
    assert!(metric(node, "ledgermq_unreadable_messages_total") >= 2);
}
