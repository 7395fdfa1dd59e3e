"""The gate runs every test that is not excluded here with a reason. The full tier runs every test, part by part.

A name is a prefix of `DIRECTORY/TARGET::MODULE::TEST`, and may contain `*`. Each name must match a test.
"""

from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from .catalog import Test


@dataclass(frozen=True)
class Tier:
    command: str
    test_limit_s: float
    # The deadline of each part.
    run_limit_s: float


GATE = Tier(".ci/test", test_limit_s=4 * 60, run_limit_s=35 * 60)
FULL = Tier(".ci/test --all", test_limit_s=15 * 60, run_limit_s=45 * 60)

# The tests that only the full tier runs, by part and reason. A test belongs to the first part that names it.
NOT_IN_GATE = {
    "three-groups": {
        "repeats a client suite with three broker groups": ["*::three_groups"],
    },
    "timing": {
        "asserts a limit on elapsed time or CPU time that a busy machine exceeds": [
            "broker/protocols/grpc/bad_input::a_refused_receive_of_a_busy_looping_sdk_is_slowed_down",
            "broker/protocols/grpc/failover::a_node_that_hears_nothing_asks_the_others_who_leads",
            "broker/protocols/grpc/failover::a_poll_without_leader_ends_as_not_found_in_time",
            "broker/protocols/grpc/failover::a_stopped_leader_is_abandoned_for_the_new_one",
            "broker/protocols/grpc/failover::a_stopping_node_does_not_delay_the_error_that_ends_a_poll",
            "broker/protocols/grpc/failover::without_a_leader_the_answer_is_a_business_code_before_the_deadline",
            "broker/protocols/grpc/sdk_workarounds::an_empty_receive_is_back_when_the_clients_own_wait_is_over",
            "broker/protocols/grpc/telemetry::a_consumer_starts_although_no_group_has_a_leader",
            "broker/server/broker::delayed::a_delayed_message_comes_at_its_time_and_one_that_is_late_at_once",
            "broker/server/broker::differing_filters::a_member_that_waits_is_woken_for_what_another_one_left",
            "broker/server/broker::offsets::a_queue_is_read_from_any_offset_without_leases_and_waits_at_its_end",
            "broker/server/broker::one_node::a_long_poll_ends_when_a_message_comes_or_before_its_time_is_over",
            "broker/server/broker::remoting::a_node_that_stops_ends_its_connections",
            "cli/access::polls::a_waiting_reader_is_rejected_within_five_seconds",
            "broker/server/broker::three_nodes::a_planned_stop_hands_over_ends_polls_and_fails_no_send",
            "broker/server/broker::three_nodes::an_operator_hears_in_time_that_a_group_has_no_leader",
            "cli/access::everywhere::nodes_that_nobody_asks_leave_the_processor_alone",
            "client/failover::a_send_that_waits_for_an_earlier_one_of_its_group_has_no_more_time_for_it",
            "client/failover::a_silent_node_costs_half_a_second_once_and_not_an_attempt_each_time",
            "common/listener/port::idle_connections",
            "raft-store/group::a_killed_leader_is_replaced_within_a_second",
            "raft-store/group::a_leader_that_stops_answering_is_replaced_within_two_seconds",
            "raft-store/group::a_leader_whose_disk_stalls_is_replaced_within_three_seconds",
            "jepsen-tests/rocketmq_4::a_drain_ends_*",
        ],
    },
    "clients": {
        "needs clients in other languages, which are downloaded": [
            "jepsen-tests/dead_letters",
            "jepsen-tests/delayed",
            "jepsen-tests/leader_faults",
            "jepsen-tests/official_sdks",
            "jepsen-tests/*python_sdk*",
            "jepsen-tests/operation::groups",
            "jepsen-tests/operation::keda",
            "jepsen-tests/operation::mqtt_clients",
            "jepsen-tests/rocketmq_4::*clients_of_rocketmq_4_*",
            "jepsen-tests/whole_cluster::a_rolling_restart_*",
        ],
    },
    "compatibility": {
        "needs clients in other languages, which are downloaded": [
            "jepsen-tests/differential",
            "jepsen-tests/operation::frameworks",
            "jepsen-tests/operation::serializers",
            "jepsen-tests/relay::a_consumer_group_leaves_rocketmq_*",
        ],
    },
    "integrations": {
        "needs curl, jq, promtool, PostgreSQL, a browser or the OpenAPI validator": [
            "broker/protocols/http/ledgermq_http::openapi::tests::the_document_is_valid_openapi",
            "broker/server/broker::http_api::access::both_versions_of_http_work_with_and_without_tls_as_the_mode_says",
            "broker/server/broker::http_api::bad_input::oversized_endless_and_slow_requests_are_cut_off_and_store_nothing",
            "broker/server/broker::http_api::manual",
            "client/bank/bank",
            "jepsen-tests/alert_rules",
            "jepsen-tests/observability::console",
        ],
        "needs cargo-deny": ["jepsen-tests/dependencies"],
        "needs Keycloak, HAProxy or openssl": ["jepsen-tests/operation::identity", "cli/access::stale_trust"],
    },
    "deployment": {
        "needs root for packages or containers": ["jepsen-tests/compose", "jepsen-tests/operation::deployment"],
    },
    "upgrades": {
        "needs the binary of an earlier release": [
            "jepsen-tests/upgrade::*_is_rolled_to_*",
            "jepsen-tests/upgrade::*_of_both_releases_*",
            "jepsen-tests/operation::clocks::*_is_rolled_to_*",
            "jepsen-tests/operation::clocks::*_of_both_releases_*",
        ],
        "takes minutes to copy the data of every release, which the gate opens": ["jepsen-tests/stored::copies"],
    },
    "storage": {
        "needs root for mounts": [
            "broker/server/broker::full_disk",
            "broker/state/ledgermq_state::tests::full_disk::a_checkpoint_without_room_leaves_the_one_before_and_the_next_one_has_everything",
            "jepsen-tests/faults/faultfs/mounted",
        ],
        "waits minutes for a timer that must outlive its segment": ["broker/server/broker::retention"],
        "searches for faults for minutes, or with its own random seeds": ["jepsen-tests/stored::damage"],
    },
    "simulation": {
        "searches for faults for minutes, or with its own random seeds": [
            "jepsen-tests/fuzz/coverage",
            "jepsen-tests/sim/seeds::*_after_every_step",
            "jepsen-tests/sim/seeds::*_is_detected",
            "jepsen-tests/sim/seeds::*_is_noticed",
            "jepsen-tests/sim/seeds::fresh_seeds_pass",
        ],
    },
    "mixed": {
        "searches for faults for minutes, or with its own random seeds": [
            "jepsen-tests/chaos::*_when_features_are_mixed",
        ],
    },
    "chaos": {
        "needs root for network namespaces": ["jepsen-tests/faults/faultnet/namespaces"],
        "restarts a node twice for each configuration key": ["jepsen-tests/operation::mistakes::sweep_*"],
        "searches for faults for minutes, or with its own random seeds": [
            "jepsen-tests/chaos",
            "jepsen-tests/chaos_suite",
        ],
    },
    "soak": {
        "writes many times the size of its disk": ["jepsen-tests/soak"],
    },
}
# The part of all other tests.
GATE_PART = "gate"
PARTS = [GATE_PART, *NOT_IN_GATE]
# The deadline of a test in the parts that consist of one long test.
LONG_TEST_LIMITS_S = {"mixed": 40 * 60, "soak": 40 * 60}
# Tests of the gate that `--quick` omits, because they take most of its time.
NOT_QUICK = ["broker/server/broker", "cli/access", "client/testing", "doc", "jepsen-tests", "raft-store/group"]
# They run first, because they would starve the timers of the other tests.
CPU_BOUND = [
    "broker/filter",
    "broker/state",
    "cli/migration",
    "doc",
    "jepsen-tests/harness/checkers",
    "jepsen-tests/fuzz",
    "jepsen-tests/sim",
    "raft-store/group::elections",
    "raft-store/group::history::full_disks",
    "raft-store/group::history::simulated",
    "raft-store/log",
]
# Each runs many clients at once. Two of them together overload a small machine, so they take turns.
ONE_AT_A_TIME = [
    "cli/access::every_*_is_for_those_who_may",
    "jepsen-tests/leader_faults::kafka_clients",
    "jepsen-tests/official_sdks",
    "jepsen-tests/operation::frameworks",
    "jepsen-tests/operation::identity::keycloak_*",
    "jepsen-tests/rocketmq_4::tools_and_clients_*",
]
# They run last, one by one, because they fail when other tests slow them down.
ALONE = [
    # The allocations of timers count for a request that takes long.
    "cli/allocations",
    # The first send to a new cluster creates a topic in two broker groups within a client's deadline of 3 s.
    "broker/server/broker::repairs::a_node_forwards_*",
    "broker/server/broker::repairs::two_groups_*",
]
CONTAINERS = ["jepsen-tests/compose", "jepsen-tests/operation::deployment::the_secured_compose_*"]
# Started first in their phase, so that none of them runs alone at its end.
LONG = ["doc", "jepsen-tests/chaos_suite", "jepsen-tests/fuzz/coverage", "jepsen-tests/sim/seeds"]
# The client suites. Each of their tests runs a second time, as `TEST::three_groups`.
THREE_GROUPS = [
    "broker/server/broker::http_api",
    "broker/server/broker::mqtt::other_protocols",
    "jepsen-tests/leader_faults::kafka_clients",
    "jepsen-tests/official_sdks",
    "jepsen-tests/operation::mqtt_clients::mqtt_clients_work_*",
    "jepsen-tests/rocketmq_4::tools_and_clients_*",
]
PART_NAMES = {part: [name for names in reasons.values() for name in names] for part, reasons in NOT_IN_GATE.items()}
OTHER_NAMES = NOT_QUICK + CPU_BOUND + ONE_AT_A_TIME + ALONE + CONTAINERS + LONG + THREE_GROUPS


def matches(test: Test, names: list[str]) -> bool:
    return any(fnmatchcase(f"{test.id}:", f"{name}[:/]*") for name in names)


def unmatched(tests: list[Test], names: list[str]) -> list[str]:
    return [name for name in names if not any(matches(test, [name]) for test in tests)]


def with_variants(tests: list[Test]) -> list[Test]:
    return tests + [
        replace(test, name=f"{test.name}::three_groups", command=["env", "LEDGERMQ_TEST_GROUPS=3", *test.command])
        for test in tests
        if matches(test, THREE_GROUPS)
    ]


def phase_of(test: Test) -> str:
    if matches(test, ALONE):
        return "alone"
    return "cpu-bound" if matches(test, CPU_BOUND) else "real-time"


def part_of(test: Test) -> str:
    return next((part for part, names in PART_NAMES.items() if matches(test, names)), GATE_PART)


def split(tests: list[Test]) -> dict[str, list[Test]]:
    """The parts that have any of the tests, in the order in which they run."""
    parts: dict[str, list[Test]] = {part: [] for part in PARTS}
    for test in tests:
        parts[part_of(test)].append(test)
    return {part: own for part, own in parts.items() if own}


def stale_names(tests: list[Test]) -> list[str]:
    """The names that match no test, or only tests that an earlier part has taken."""
    parts = split(tests)
    stale = [name for part, names in PART_NAMES.items() for name in unmatched(parts.get(part, []), names)]
    return stale + unmatched(tests, OTHER_NAMES)


def test_limit_s(tier: Tier, test: Test) -> float:
    return LONG_TEST_LIMITS_S.get(part_of(test), tier.test_limit_s)


def in_gate(test: Test) -> bool:
    return part_of(test) == GATE_PART


def is_quick(test: Test) -> bool:
    return in_gate(test) and not matches(test, NOT_QUICK)
