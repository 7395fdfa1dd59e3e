//! Data and processes of the releases 2d514bf, bee1e8e, 73eac03, 13f8ec9 and df06a8f in the hands of this one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use ledgermq_client::proto::admin::NodeStatusRequest;
use ledgermq_client::{Batch, Client, Message};
use ledgermq_cluster::Member;
use ledgermq_common::FeatureLevel;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::history::{Distribution, gaps_ms, judge, monotonic_s};
use ledgermq_jepsen_tests::python::interpreter;
use ledgermq_jepsen_tests::recorded::{LoadPlan, RecordedProcess};
use ledgermq_jepsen_tests::released::{self, Manifest, Release};

const WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
const NODES: [Member; 3] = [Member::Broker(1), Member::Broker(2), Member::Broker(3)];

async fn bed_of_released_data() -> Result<(Bed, Manifest)> {
    let mut manifest = None;
    let bed = Bed::prepare(|plan| {
        manifest = Some(released::unpack(plan)?);
        plan.tolerate_pauses();
        Ok(())
    })
    .await?;
    Ok((bed, manifest.context("the data was unpacked")?))
}

fn level(bed: &Bed) -> Result<Option<u64>> {
    Ok(bed.admin(&["cluster", "status"])?["groups"][0]["feature_level"].as_u64())
}

fn levels(bed: &Bed) -> Result<Vec<u64>> {
    let status = bed.admin(&["cluster", "status"])?;
    let groups = status["groups"].as_array().context("the list of groups")?;
    Ok(groups.iter().filter_map(|group| group["feature_level"].as_u64()).collect())
}

/// Also once its operator has raised the group and every node was started again with that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_the_first_release_is_all_there_and_is_upgraded_on_demand() -> Result<()> {
    let (mut bed, manifest) = bed_of_released_data().await?;
    let points = bed.cluster.broker_access_points();
    ensure!(level(&bed)? == Some(0), "only an operator closes the way back");
    manifest.check_rest(&points).await?;

    let newest = u64::from(FeatureLevel::NEWEST.get());
    let raised = bed.admin(&["cluster", "upgrade"])?;
    ensure!(raised[0]["from"] == 0 && raised[0]["level"] == newest, "{raised}");
    for member in NODES {
        bed.restart(member).await?;
    }
    ensure!(level(&bed)? == Some(newest));
    manifest.check_all(&points).await?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_the_first_release_reaches_a_node_with_an_empty_disk() -> Result<()> {
    let (mut bed, manifest) = bed_of_released_data().await?;
    let [_, other, empty] = NODES;
    bed.cluster.terminate(empty, WITHIN).await?;
    std::fs::remove_dir_all(bed.cluster.data_dir(empty))?;
    bed.cluster.restart(empty)?;
    bed.cluster.wait_member_ready(empty, WITHIN).await?;
    let deadline = Instant::now() + WITHIN;
    loop {
        let replicas = bed.cluster.replicas(1).await?;
        let last = replicas.iter().map(|replica| replica.last_index).max();
        if replicas.iter().all(|replica| replica.is_voter && Some(replica.last_index) == last) {
            break;
        }
        ensure!(Instant::now() < deadline, "{empty} has not all: {replicas:?}");
        tokio::time::sleep(POLL).await;
    }
    // What it answers is its own: it leads.
    let (group, _) = bed.cluster.group_and_term(1).await?;
    bed.cluster.transfer(&group, empty).await?;
    bed.cluster.terminate(other, WITHIN).await?;
    manifest.check_all(&bed.cluster.access_point(empty)?).await?;
    bed.passed().await
}

/// Half-way through an upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_moved_between_nodes_of_both_releases_through_either() -> Result<()> {
    let old = released::binary(released::FIRST)?;
    let [of_new, of_old, another_old] = NODES;
    let mut bed = Bed::prepare(|plan| {
        released::unpack(plan)?;
        plan.binaries = [of_old, another_old].map(|member| (member, old.clone())).into();
        plan.tolerate_pauses();
        Ok(())
    })
    .await?;
    let (group, _) = bed.cluster.group_and_term(1).await?;
    bed.cluster.transfer(&group, of_new).await?;
    for asked in [of_new, of_old] {
        for heir in [of_old, another_old, of_new] {
            ensure!(bed.cluster.transfer_through(asked, &group, heir).await?, "{asked}: to {heir}");
            ensure!(!bed.cluster.transfer_through(asked, &group, heir).await?, "{asked}: to {heir} again");
        }
    }
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_file_with_a_byte_order_mark_works_with_brokers_of_both_releases_and_their_commands()
-> Result<()> {
    let (old, new) = (released::binary(released::FIFTH)?, binary()?);
    let mut bed = Bed::stable(|plan| {
        let (access_key, secret_key) = ("root".to_owned(), "root-secret".to_owned());
        (plan.binary, plan.administrator) =
            (old.clone(), Some(ledgermq_client::Credentials { access_key, secret_key }));
    })
    .await?;
    let (directory, endpoint) = (bed.cluster.dir().to_owned(), bed.cluster.access_point(NODES[0])?);
    std::fs::write(directory.join("root"), "root-secret")?;
    std::fs::write(directory.join("shop"), "\u{feff}shop-secret\r\n")?;
    let run = |binary: &std::path::Path, user: &str, line: &str| -> Result<()> {
        let mut command = std::process::Command::new(binary);
        command.args(line.split(' ')).args([
            "--endpoint",
            &endpoint,
            "--access-key",
            user,
            "--secret-key-file",
            user,
        ]);
        let output = command.current_dir(&directory).output()?;
        ensure!(output.status.success(), "{}: {}", binary.display(), String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    run(&old, "root", "admin user create shop --password-file shop")?;
    run(&new, "shop", "whoami")?;
    bed.cluster.kill_all(&NODES[..1])?;
    bed.cluster.set_binary(NODES[0], new.clone());
    bed.cluster.restart(NODES[0])?;
    bed.cluster.wait_ready(WITHIN).await?;
    run(&new, "shop", "whoami")?;
    run(&old, "shop", "admin whoami")?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_through_nodes_of_both_releases_finds_every_match_or_counts_what_it_may_have_missed()
-> Result<()> {
    let (old, [of_new, of_old, another_old]) = (released::binary(released::FIFTH)?, NODES);
    let mut bed =
        Bed::stable(|plan| plan.binaries = [of_old, another_old].map(|member| (member, old.clone())).into())
            .await?;
    bed.admin(&["topic", "create", "names"])?;
    let producer =
        Client::connect(&bed.cluster.broker_access_points(), bed.cluster.options()).await?.producer();
    for body in [r#"{"name":"Müller"}"#, r#"{"name":"M\u00fcller"}"#] {
        producer.send(Message::new("names", body)).await?;
    }
    let (group, _) = bed.cluster.group_and_term(1).await?;
    for (leader, asked, matches, unread) in
        [(of_old, of_new, 1, 2), (of_old, of_old, 1, 2), (of_new, of_old, 2, 2), (of_new, of_new, 2, 0)]
    {
        bed.cluster.transfer(&group, leader).await?;
        let found =
            bed.admin_at(&bed.cluster.access_point(asked)?, &["message", "search", "names", "Müller"])?;
        let is_right =
            found["messages"].as_array().map(Vec::len) == Some(matches) && found["unread"] == unread;
        ensure!(is_right, "{leader} leads, {asked} is asked: {found}");
    }
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_in_lite_topics_is_rejected_while_the_previous_release_leads() -> Result<()> {
    let (old, [of_new, of_old, _]) = (released::binary(released::FIFTH)?, NODES);
    let mut bed = Bed::stable(|plan| plan.binaries = [(of_old, old)].into()).await?;
    let (group, _) = bed.cluster.group_and_term(1).await?;
    bed.cluster.transfer(&group, of_old).await?;
    let point = bed.cluster.access_point(of_new)?;
    bed.admin_at(&point, &["topic", "create", "rooms", "--type", "lite"])?;
    bed.admin_at(&point, &["topic", "create", "orders"])?;
    let reset = |topic| bed.admin_at(&point, &["group", "reset", "agents", topic, "--to", "beginning"]);
    reset("orders")?;
    let error = reset("rooms").err().context("the reset has succeeded")?.to_string();
    ensure!(error.contains("a reset in lite topics needs feature level 5"), "{error}");
    bed.passed().await
}

/// From the old binary to the new one and back, node by node, while the unmodified SDK sends and receives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_is_rolled_to_this_release_and_back_without_a_failed_send() -> Result<()> {
    let old = released::binary(released::FIRST)?;
    let Some(interpreter) = interpreter()? else {
        eprintln!("left out: this machine has no python3");
        return Ok(());
    };
    let mut manifest = None;
    let mut bed = Bed::prepare(|plan| {
        manifest = Some(released::unpack(plan)?);
        plan.broker_settings.push("topics.auto_create=true".to_owned());
        plan.binaries = NODES.map(|member| (member, old.clone())).into();
        Ok(())
    })
    .await?;
    let manifest = manifest.context("the data was unpacked")?;
    roll_and_back(&mut bed, &interpreter, old).await?;
    manifest.check_all(&bed.cluster.broker_access_points()).await?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_second_release_is_rolled_to_this_one_and_back_without_a_failed_send() -> Result<()>
{
    roll_cluster_created_by(released::SECOND, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_third_release_is_rolled_to_this_one_and_back_without_a_failed_send() -> Result<()> {
    roll_cluster_created_by(released::THIRD, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_fourth_release_is_rolled_to_this_one_and_back_without_a_failed_send() -> Result<()>
{
    roll_cluster_created_by(released::FOURTH, 3).await
}

/// Then it is rolled to this release again, and its feature level is raised to the newest, all under the same load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_fifth_release_is_rolled_to_this_one_and_back_and_upgraded_for_good() -> Result<()> {
    let old = released::binary(released::FIFTH)?;
    let Some(interpreter) = interpreter()? else {
        eprintln!("left out: this machine has no python3");
        return Ok(());
    };
    let mut bed = Bed::make(|plan| (plan.binary, plan.groups) = (old.clone(), 2)).await?;
    let mut roll = Roll::under_load(&bed, &interpreter)?;
    for release in [binary()?, old.clone(), binary()?] {
        roll.all_members(&mut bed, &release).await?;
        ensure!(levels(&bed)? == [4, 4], "only an operator raises the feature level");
    }
    bed.admin(&["cluster", "upgrade"])?;
    let newest = u64::from(FeatureLevel::NEWEST.get());
    ensure!(levels(&bed)? == [newest, newest]);
    roll.all_members(&mut bed, &binary()?).await?;
    roll.finish()?;
    bed.passed().await
}

/// Old and new replicas apply one log, whichever release leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_of_both_releases_reach_the_same_state_at_level_4() -> Result<()> {
    let old = released::binary(released::FIFTH)?;
    let Some(interpreter) = interpreter()? else {
        eprintln!("left out: this machine has no python3");
        return Ok(());
    };
    let [of_new, of_old, _] = NODES;
    let mut bed = Bed::stable(|plan| plan.binary = old).await?;
    let mut roll = Roll::under_load(&bed, &interpreter)?;
    roll.member(&mut bed, of_new, &binary()?).await?;
    let (group, _) = bed.cluster.group_and_term(1).await?;
    for leader in [of_new, of_old, of_new] {
        bed.cluster.transfer(&group, leader).await?;
        roll.load.wait_acks(200, WITHIN)?;
    }
    roll.finish()?;
    let deadline = Instant::now() + WITHIN;
    loop {
        let mut states = BTreeSet::new();
        for member in NODES {
            let client = Client::connect(&bed.cluster.access_point(member)?, bed.cluster.options()).await?;
            let status =
                client.admin().node_status(NodeStatusRequest { with_state_digest: true }, WITHIN).await?;
            let replicas = status.groups.into_iter().take(1).filter_map(|group| group.replica);
            states.extend(replicas.map(|replica| (replica.digest_index, replica.state_digest)));
        }
        if states.len() == 1 && states.iter().all(|(_, digest)| !digest.is_empty()) {
            return bed.passed().await;
        }
        ensure!(Instant::now() < deadline, "the replicas differ: {states:?}");
        tokio::time::sleep(POLL).await;
    }
}

/// Every kind of send, each with ids of its own. A retry repeats it with the same `first`.
async fn send_each_kind(client: &Client, id: impl Fn(u32) -> String, first: u32) -> Result<u64> {
    // Four ids in a row have one run.
    let message = |number: u32| Message::new("runs", "body").id(id((first + number) * 64));
    let producer = client.producer();
    for number in 0..16 {
        producer.send(message(number)).await?;
    }
    let joined = (16..80).map(|number| producer.send(message(number)));
    join_all(joined).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    for number in (80..336).step_by(32) {
        producer.send_many((number..number + 20).map(message).collect()).await?;
        producer.send_many((number + 20..number + 26).map(message).collect()).await?;
        producer
            .send_batch((number + 26..number + 32).map(message).fold(Batch::new(), Batch::message))
            .await?;
    }
    producer.close().await;
    Ok(336)
}

/// The old nameserver chooses the broker group by the whole id at every level.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_stored_once_when_ids_begin_to_follow_their_runs() -> Result<()> {
    let old = released::binary(released::FIFTH)?;
    let mut bed = Bed::stable(|plan| (plan.binary, plan.groups) = (old, 3)).await?;
    bed.admin(&["topic", "create", "runs"])?;
    for member in NODES {
        bed.cluster.set_binary(member, binary()?);
        bed.restart(member).await?;
    }
    let old_edge = Client::connect(&bed.cluster.nameserver_access_points(), bed.cluster.options()).await?;
    let new_edge = Client::connect(&bed.cluster.access_point(NODES[0])?, bed.cluster.options()).await?;
    let second = SystemClock.now().get() / 1000 - 1_609_459_200;
    // Of RocketMQ 5 with a clock that is right and one that is a day ahead, and of RocketMQ 4.
    let prefixes = [second, second + 86_400].map(|second| format!("010242AC11000204D2{second:08X}"));
    let prefixes = [&prefixes[0], &prefixes[1], "AC11000204D218B4AAC20000"];
    let send = async |client: &Client, round: u32| -> Result<u64> {
        let mut sent = 0;
        for prefix in prefixes {
            sent += send_each_kind(client, |counter| format!("{prefix}{counter:08X}"), round * 1_024).await?;
        }
        Ok(sent)
    };
    let mut sent = send(&old_edge, 0).await? + send(&new_edge, 1).await?;
    bed.admin(&["cluster", "upgrade"])?;
    ensure!(levels(&bed)? == [5, 5, 5]);
    sent += send(&old_edge, 2).await? + send(&new_edge, 3).await?;
    ensure!(stored_by_group(&bed)?.iter().sum::<u64>() == sent);
    for (name, client) in [("new", &new_edge), ("old", &old_edge), ("new", &new_edge)] {
        for round in 0..4 {
            send(client, round).await?;
            let stored = stored_by_group(&bed)?;
            ensure!(
                stored.iter().sum::<u64>() == sent,
                "round {round} at the {name} edge: {stored:?} of {sent}"
            );
        }
    }

    bed.cluster.set_binary(Member::Nameserver(1), binary()?);
    for (run, name) in [(0x100_000, "old"), (0x100_001, "new")] {
        let client = Client::connect(&bed.cluster.nameserver_access_points(), bed.cluster.options()).await?;
        let (before, producer) = (stored_by_group(&bed)?, client.producer());
        let message =
            |number: u32| Message::new("runs", "body").id(format!("{}{run:06X}{number:02X}", prefixes[1]));
        join_all((0..64).map(|number| producer.send(message(number))))
            .await
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?;
        let added =
            Vec::from_iter(stored_by_group(&bed)?.into_iter().zip(before).map(|(now, before)| now - before));
        ensure!(added.contains(&64), "a run through the {name} nameserver went to {added:?}");
        bed.restart(Member::Nameserver(1)).await?;
    }
    bed.passed().await
}

/// A new cluster with the topic `runs` in three broker groups, a client of an old nameserver, and one of a broker.
async fn behind_an_old_nameserver() -> Result<(Bed, Client, Client)> {
    let old = released::binary(released::FIFTH)?;
    let bed =
        Bed::stable(|plan| (plan.binaries, plan.groups) = ([(Member::Nameserver(1), old)].into(), 3)).await?;
    bed.admin(&["topic", "create", "runs"])?;
    let old_edge = Client::connect(&bed.cluster.nameserver_access_points(), bed.cluster.options()).await?;
    let new_edge = Client::connect(&bed.cluster.access_point(NODES[0])?, bed.cluster.options()).await?;
    Ok((bed, old_edge, new_edge))
}

/// Long after a raise, as in a new cluster, no handover covers the sends of an old nameserver.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_stored_once_between_an_old_nameserver_and_a_new_cluster() -> Result<()> {
    let (bed, old_edge, new_edge) = behind_an_old_nameserver().await?;
    let id = |counter: u32| format!("010242AC11000204D20B5B6C00{counter:08X}");
    let mut sent = 0;
    for (first, [one, other]) in [(0, [&old_edge, &new_edge]), (1_024, [&new_edge, &old_edge])] {
        sent += send_each_kind(one, id, first).await?;
        for retried_at in [other, one] {
            send_each_kind(retried_at, id, first).await?;
            let stored = stored_by_group(&bed)?;
            ensure!(stored.iter().sum::<u64>() == sent, "{stored:?} of {sent}");
        }
    }
    bed.passed().await
}

/// The first id of these batches has no run, so they stay in the group that the old nameserver chose.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_retry_finds_the_batch_that_an_old_nameserver_sent() -> Result<()> {
    let (bed, old_edge, new_edge) = behind_an_old_nameserver().await?;
    bed.admin(&["topic", "set", "runs", "batch.records=false"])?;
    let batch = |number: u32| {
        let generated =
            (0..15).map(|run| format!("010242AC11000204D20B5B6C00{:08X}", (number * 15 + run) * 256));
        let ids = std::iter::once(format!("order-{number}")).chain(generated);
        Vec::from_iter(ids.map(|id| Message::new("runs", "body").id(id)))
    };
    old_edge.producer().send_many(batch(0)).await?;
    old_edge.producer().send_batch(batch(1).into_iter().fold(Batch::new(), Batch::message)).await?;
    for number in 0..2 {
        for message in batch(number) {
            new_edge.producer().send(message).await?;
        }
        let stored = stored_by_group(&bed)?;
        ensure!(stored.iter().sum::<u64>() == 32, "{stored:?} after the retries of batch {number}");
    }
    bed.passed().await
}

/// The old nameserver asks only the group of the whole id, which has delegated the first attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_stored_once_when_its_topic_spreads_to_a_group_that_delegates_no_ids() -> Result<()> {
    let old = released::binary(released::FIFTH)?;
    let mut bed = Bed::stable(|plan| (plan.binary, plan.groups) = (old, 3)).await?;
    for member in NODES {
        bed.cluster.set_binary(member, binary()?);
        bed.restart(member).await?;
    }
    let raised = [bed.cluster.group_and_term(1).await?.0, bed.cluster.group_and_term(2).await?.0];
    bed.admin(&["topic", "create", "runs", "--group", &raised[0], "--group", &raised[1]])?;
    for group in &raised {
        bed.admin(&["cluster", "upgrade", group])?;
    }
    let old_edge = Client::connect(&bed.cluster.nameserver_access_points(), bed.cluster.options()).await?;
    let new_edge = Client::connect(&bed.cluster.access_point(NODES[0])?, bed.cluster.options()).await?;
    let id = |counter: u32| format!("AC11000204D218B4AAC20000{counter:08X}");
    let mut sent = send_each_kind(&new_edge, id, 0).await?;

    bed.admin(&["topic", "spread", "runs"])?;
    ensure!(levels(&bed)? == [5, 5, 4]);
    let (producer, deadline) = (old_edge.producer(), Instant::now() + WITHIN);
    while stored_by_group(&bed)?.get(2).is_none_or(|stored| *stored == 0) {
        ensure!(Instant::now() < deadline, "the third group gets no sends");
        producer.send(Message::new("runs", "body").id(format!("new-{sent}"))).await?;
        sent += 1;
    }
    for client in [&old_edge, &new_edge] {
        send_each_kind(client, id, 0).await?;
        let stored = stored_by_group(&bed)?;
        ensure!(stored.iter().sum::<u64>() == sent, "{stored:?} of {sent}");
    }
    bed.passed().await
}

/// The messages of the topic `runs` in each broker group.
fn stored_by_group(bed: &Bed) -> Result<Vec<u64>> {
    let (topic, mut stored) = (bed.admin(&["topic", "show", "runs"])?, BTreeMap::<_, u64>::new());
    for queue in topic["queues"].as_array().with_context(|| format!("no queues in {topic}"))? {
        let end = queue["max_offset"].as_u64().with_context(|| format!("no end in {queue}"))?;
        *stored.entry(queue["group"].to_string()).or_default() += end;
    }
    Ok(stored.into_values().collect())
}

/// The cluster has two broker groups and a nameserver.
async fn roll_cluster_created_by(release: Release, feature_level: u64) -> Result<()> {
    let old = released::binary(release)?;
    let Some(interpreter) = interpreter()? else {
        eprintln!("left out: this machine has no python3");
        return Ok(());
    };
    let mut bed = Bed::make(|plan| (plan.binary, plan.groups) = (old.clone(), 2)).await?;
    roll_and_back(&mut bed, &interpreter, old).await?;
    ensure!(level(&bed)? == Some(feature_level), "only an operator raises the feature level");
    bed.passed().await
}

/// Restarts every member with this release and then with `old`.
async fn roll_and_back(bed: &mut Bed, interpreter: &Path, old: PathBuf) -> Result<()> {
    let mut roll = Roll::under_load(bed, interpreter)?;
    for release in [binary()?, old] {
        roll.all_members(bed, &release).await?;
    }
    roll.finish()
}

/// Restarts members while the unmodified SDK sends and receives.
struct Roll {
    load: RecordedProcess,
    restarted_at: Vec<f64>,
}

impl Roll {
    fn under_load(bed: &Bed, interpreter: &Path) -> Result<Self> {
        let plan = LoadPlan {
            endpoints: bed.cluster.broker_access_points(),
            topic: "rolled".to_owned(),
            consumer_group: "rolled-consumers".to_owned(),
            producers: 4,
            pause_ms: 4,
            consumer: "push",
            stderr: bed.cluster.dir().join("python-rolled.stderr"),
        };
        Ok(Self { load: RecordedProcess::python_load(interpreter, &plan)?, restarted_at: Vec::new() })
    }

    async fn member(&mut self, bed: &mut Bed, member: Member, release: &Path) -> Result<()> {
        self.load.wait_acks(200, WITHIN)?;
        self.restarted_at.push(monotonic_s());
        bed.cluster.set_binary(member, release.to_owned());
        bed.restart(member).await
    }

    async fn all_members(&mut self, bed: &mut Bed, release: &Path) -> Result<()> {
        for member in bed.cluster.members().collect::<Vec<_>>() {
            self.member(bed, member, release).await?;
        }
        self.load.wait_acks(200, WITHIN)
    }

    /// No send may have failed, and no message may be lost.
    fn finish(mut self) -> Result<()> {
        self.load.drain(Duration::from_secs(100))?;
        let events = self.load.finish()?;
        let verdict = judge(&events);
        println!("rolled: {verdict:?}; gaps {:?}", Distribution::of(&gaps_ms(&events, &self.restarted_at)));
        ensure!(verdict.is_clean(), "{verdict:?}");
        Ok(())
    }
}
