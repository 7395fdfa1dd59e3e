use std::sync::Arc;

use ledgermq_common::steady_clock::TimeSource;

use super::{limits, *};

const START_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const GROUP: GroupId = GroupId(1);

#[derive(Debug)]
struct Machine {
    elapsed: Arc<Mutex<Duration>>,
    offset_ms: Mutex<i64>,
}

impl TimeSource for Machine {
    fn system(&self) -> UnixMillis {
        UnixMillis((START_MS + millis(self.elapsed())).saturating_add_signed(*self.offset_ms.lock()))
    }

    fn elapsed(&self) -> Duration {
        *self.elapsed.lock()
    }
}

struct Cluster {
    elapsed: Arc<Mutex<Duration>>,
    nodes: Vec<Option<(Arc<Machine>, Agreement)>>,
}

impl Cluster {
    fn of(size: usize) -> Self {
        Self { elapsed: Arc::default(), nodes: (0..size).map(|_| None).collect() }
    }

    fn running(size: usize) -> Self {
        let mut cluster = Self::of(size);
        (0..size).for_each(|node| cluster.start(node, 0, 100));
        cluster.run(4);
        cluster
    }

    fn start(&mut self, node: usize, offset_ms: i64, retention_s: u64) {
        self.start_with_log(node, offset_ms, retention_s, START_MS);
    }

    fn start_with_log(&mut self, node: usize, offset_ms: i64, retention_s: u64, log_time_ms: u64) {
        let record = self.nodes[node].take().and_then(|(_, before)| before.record());
        let machine =
            Arc::new(Machine { elapsed: Arc::clone(&self.elapsed), offset_ms: Mutex::new(offset_ms) });
        let settings = [("topics.retention_s".to_owned(), retention_s.to_string())].into();
        let agreement =
            Agreement::new(NodeId(node as u64), SteadyClock::over(machine.clone()), settings, record);
        agreement.note_log_time(UnixMillis(log_time_ms), true);
        self.nodes[node] = Some((machine, agreement));
    }

    fn at(&self, node: usize) -> &Agreement {
        &self.nodes[node].as_ref().unwrap().1
    }

    fn set_clock(&self, node: usize, offset_ms: i64) {
        *self.nodes[node].as_ref().unwrap().0.offset_ms.lock() = offset_ms;
    }

    fn run(&self, seconds: u64) {
        let ids = Vec::from_iter((0..self.nodes.len() as u64).map(NodeId));
        for _ in 0..seconds {
            *self.elapsed.lock() += Duration::from_secs(1);
            for (_, node) in self.nodes.iter().flatten() {
                for (_, peer) in self.nodes.iter().flatten().filter(|(_, peer)| peer.node != node.node) {
                    node.hear(peer.node, peer.profile(), Duration::ZERO);
                }
                node.decide([(GROUP, ids.clone())].into(), &ids);
            }
        }
    }

    /// In whole seconds.
    fn error_ms(&self, node: usize) -> i64 {
        let truth = START_MS + millis(*self.elapsed.lock());
        (self.at(node).clock.now().get().cast_signed() - truth.cast_signed() + 500).div_euclid(1_000) * 1_000
    }
}

#[test]
fn one_wrong_clock_is_outvoted_uses_the_right_time_and_recovers() {
    for offset_ms in [4 * DAY_MS, -3_650 * DAY_MS, 5_000] {
        let mut cluster = Cluster::running(3);
        cluster.start(0, offset_ms, 100);
        assert!(!cluster.at(0).knows_time());
        cluster.run(100);
        assert_eq!((cluster.at(0).standing().verdict, cluster.error_ms(0)), (Verdict::Outvoted, 0));
        assert_eq!((cluster.at(1).outvoted(), cluster.at(0).pauses().recent_ms()), (vec![NodeId(0)], 0));
        cluster.set_clock(0, 0);
        cluster.run(1);
        assert_eq!(cluster.at(0).standing().verdict, Verdict::Agreed);
    }
}

#[test]
fn without_a_majority_the_time_advances_by_elapsed_time_only() {
    for (offset_ms, restarts_both) in [(4 * DAY_MS, false), (4 * DAY_MS, true), (-4 * DAY_MS, true)] {
        let mut cluster = Cluster::running(3);
        cluster.nodes[2] = None;
        cluster.run(15);
        cluster.start(0, offset_ms, 100);
        if restarts_both {
            cluster.start(1, 0, 100);
        }
        cluster.run(600);
        for node in [0, 1] {
            let standing = cluster.at(node).standing();
            assert!(cluster.at(node).knows_time() && !standing.is_settled);
            assert_eq!((standing.verdict, cluster.error_ms(node)), (Verdict::Disputed, 0));
        }
    }
}

#[test]
fn a_step_of_all_clocks_is_adopted_only_if_it_lasts_and_ages_nothing() {
    let cluster = Cluster::running(3);
    (0..3).for_each(|node| cluster.set_clock(node, 4 * DAY_MS));
    cluster.run(STEP_PATIENCE.as_secs() - 2);
    assert_eq!(cluster.error_ms(0), 0);
    cluster.run(4);
    assert_eq!(cluster.error_ms(0), 4 * DAY_MS);
    assert!(cluster.at(0).pauses().cutoff(DAY_MS as u64).get() < START_MS);
    (0..3).for_each(|node| cluster.set_clock(node, 0));
    cluster.run(STEP_PATIENCE.as_secs() + 4);
    assert_eq!((cluster.error_ms(0), cluster.at(0).pauses().recent_ms()), (0, 0));
    assert!(cluster.at(0).standing().is_settled);
}

#[test]
fn a_single_node_that_starts_far_ahead_keeps_the_age_of_its_data_across_restarts() {
    let mut cluster = Cluster::running(1);
    for _ in 0..2 {
        cluster.start(0, 4 * DAY_MS, 100);
        cluster.run(10);
        let pauses = cluster.at(0).pauses();
        assert!(pauses.recent_ms().abs_diff(4 * DAY_MS as u64) < 2_000);
        assert!(
            pauses.cutoff(60_000).get() < START_MS,
            "what was stored before the stop is not a minute old"
        );
        assert_eq!(pauses.cutoff(1_000).get() + 1_000, cluster.at(0).clock.now().get());
    }
}

#[test]
fn a_long_stop_of_one_node_is_no_pause() {
    let mut cluster = Cluster::running(3);
    let stopped = cluster.nodes[0].take();
    cluster.run(2 * 3_600);
    let record = serde_json::json!({ "last_seen_ms": START_MS, "pauses": [] });
    let (machine, _) = stopped.unwrap();
    let clock = SteadyClock::over(machine.clone());
    let agreement =
        Agreement::new(NodeId(0), clock, SharedSettings::new(), serde_json::from_value(record).ok());
    assert!(agreement.pauses().recent_ms() > 0);
    cluster.nodes[0] = Some((machine, agreement));
    cluster.run(1);
    assert_eq!(cluster.at(0).pauses().recent_ms(), 0);
}

#[test]
fn a_limit_is_the_strictest_that_this_node_and_a_majority_allow() {
    let settings = |value: u64| SharedSettings::from([("topics.retention_s".to_owned(), value.to_string())]);
    let (short, long, endless) = (settings(7), settings(30), settings(0));
    let allowed = |own, others: &[_]| limits::allowed(own, others).get(&Limit::RetentionS).copied();
    assert_eq!(allowed(&short, &[Some(Some(&long)), Some(Some(&long))]), Some(30));
    assert_eq!(allowed(&short, &[Some(Some(&short)), Some(Some(&endless))]), Some(7));
    assert_eq!(allowed(&long, &[Some(Some(&short)), Some(Some(&short))]), Some(30));
    assert_eq!(allowed(&short, &[Some(Some(&endless)), None]), Some(0), "one node is dead");
    assert_eq!(allowed(&short, &[Some(Some(&long)), Some(None)]), Some(30), "one node is older");
    assert_eq!(allowed(&short, &[Some(None), None]), Some(7), "an older node does not block");
    assert_eq!(allowed(&short, &[None, None]), None);
}

#[test]
fn only_the_node_that_differs_from_most_reports_a_setting() {
    let mut cluster = Cluster::running(3);
    cluster.start(0, 0, 7);
    cluster.run(1);
    assert_eq!(cluster.at(0).differing_settings(), ["topics.retention_s = 7, but node 1 has 100"]);
    assert!(cluster.at(1).differing_settings().is_empty());
}

fn kept_ms(agreement: &Agreement) -> u64 {
    agreement.clock().now().saturating_ms_since(agreement.pauses().cutoff(HOUR_MS as u64))
}

#[test]
fn a_node_with_an_empty_disk_learns_of_a_jump_and_does_not_cancel_it() {
    let mut cluster = Cluster::running(3);
    (0..3).for_each(|node| cluster.start(node, 4 * DAY_MS, 100));
    cluster.run(4);
    cluster.nodes[2] = None;
    for _ in 0..2 {
        cluster.start_with_log(2, 4 * DAY_MS, 100, START_MS + 4 * DAY_MS as u64);
        cluster.run(4);
        for node in 0..3 {
            assert_eq!(kept_ms(cluster.at(node)) / DAY_MS as u64, 4, "node {node}");
        }
    }
}

#[test]
fn a_record_from_before_the_time_went_back_must_be_replaced() {
    let mut cluster = Cluster::running(1);
    cluster.start(0, -4 * DAY_MS, 100);
    cluster.run(1);
    assert!(cluster.at(0).is_record_ahead());
    cluster.at(0).note_saved(&cluster.at(0).record().unwrap());
    assert!(!cluster.at(0).is_record_ahead());
    cluster.start(0, 0, 100);
    cluster.run(1);
    assert_eq!(kept_ms(cluster.at(0)) / DAY_MS as u64, 4);
}

#[test]
fn the_only_voter_of_a_group_is_outvoted_by_the_other_nodes_and_does_not_need_them() {
    let (mut cluster, ids) = (Cluster::running(3), [0, 1, 2].map(NodeId));
    let decide = |cluster: &Cluster| cluster.at(0).decide([(GROUP, vec![NodeId(0)])].into(), &ids);
    cluster.start(0, DAY_MS, 100);
    decide(&cluster);
    cluster.at(0).note_all_asked();
    decide(&cluster);
    assert!(!cluster.at(0).knows_time(), "the others may start a moment later");
    (1..3).for_each(|peer| cluster.at(0).hear(ids[peer], cluster.at(peer).profile(), Duration::ZERO));
    decide(&cluster);
    assert_eq!((cluster.at(0).standing().verdict, cluster.error_ms(0)), (Verdict::Outvoted, 0));

    for _ in 0..3 {
        *cluster.elapsed.lock() += STEP_PATIENCE;
        decide(&cluster);
    }
    assert_eq!((cluster.at(0).standing().verdict, cluster.error_ms(0)), (Verdict::Disputed, 0));

    cluster.start(0, 0, 100);
    cluster.at(0).note_all_asked();
    decide(&cluster);
    assert_eq!(cluster.at(0).standing().verdict, Verdict::Agreed);
}
