"""Which tests the gate runs. The full tier runs every test, so a program that is not listed here runs only there.

A name is a prefix of `DIRECTORY/TARGET::MODULE::TEST`. The runner rejects a name that matches no test.
"""

from dataclasses import dataclass

from .catalog import Test


@dataclass(frozen=True)
class Tier:
    command: str
    test_limit_s: float
    run_limit_s: float


GATE = Tier(".ci/test", test_limit_s=4 * 60, run_limit_s=25 * 60)
FULL = Tier(".ci/test --all", test_limit_s=15 * 60, run_limit_s=90 * 60)

# Their result depends only on the code and the seed.
GATE_SEEDED = [
    "broker/admin/ledgermq_admin",
    "broker/backup/ledgermq_backup",
    "broker/config/ledgermq_broker_config",
    "broker/console/ledgermq_console",
    "broker/filter/against_a_slow_evaluator",
    "broker/filter/ledgermq_filter",
    "broker/filter/meaning",
    "broker/protocols/grpc/ledgermq_grpc",
    "broker/protocols/http/ledgermq_http",
    "broker/protocols/kafka/ledgermq_kafka_front",
    "broker/protocols/keda/ledgermq_keda",
    "broker/protocols/mqtt/ledgermq_mqtt_front",
    "broker/state/ledgermq_state",
    "cli/migration/ledgermq_migration",
    "common/access/judgement",
    "common/access/ledgermq_access",
    "common/access/signatures",
    "common/records/ledgermq_records",
    "common/types/dependency_edges",
    "common/types/ledgermq_common",
    "doc",
    "jepsen-tests/checkers/histories",
    "jepsen-tests/checkers/ledgermq_checkers",
    "jepsen-tests/checkers/linearizable_against_brute_force",
    "jepsen-tests/faultfs/ledgermq_faultfs",
    "jepsen-tests/faultnet/ledgermq_faultnet",
    "jepsen-tests/ledgermq_jepsen_tests",
    "jepsen-tests/sim/ledgermq_sim",
    "jepsen-tests/sim/seeds::a_seed_replays_the_same_way_in_a_process_of_its_own",
    "jepsen-tests/sim/seeds::nothing_acknowledged_is_lost_repeated_or_reordered_under_faults_and_power_loss",
    "jepsen-tests/sim/seeds::seeds_that_were_violated_pass",
    "jepsen-tests/sim/store",
    "proto/kafka/ledgermq_kafka",
    "proto/mqtt/ledgermq_mqtt",
    "proto/remoting/any_bytes",
    "proto/remoting/calls",
    "proto/remoting/frames",
    "proto/remoting/ledgermq_remoting",
    "proto/remoting/records",
    "proto/wire_contract",
    "raft-store/group::elections",
    "raft-store/group::history::simulated",
    "raft-store/log",
]
# They use real timers, sockets or processes.
GATE_REAL_TIME = [
    "broker/edge/ledgermq_edge",
    "broker/protocols/gateway/ledgermq_gateway",
    "broker/protocols/grpc/bad_input",
    "broker/protocols/grpc/bodies",
    "broker/protocols/grpc/failover",
    "broker/protocols/grpc/sdk_workarounds",
    "broker/protocols/grpc/telemetry",
    "broker/protocols/remoting/ledgermq_remoting_front",
    "broker/server/broker",
    "broker/server/ledgermq_broker",
    "cli/access",
    "cli/bench/ledgermq_bench",
    "cli/command_line",
    "cli/ledgermq",
    "cli/released",
    "cli/supervised",
    "client/failover",
    "client/ledgermq_client",
    "common/listener/ledgermq_listener",
    "common/listener/port",
    "common/peers/ledgermq_peers",
    "jepsen-tests/batches_and_broadcast",
    "jepsen-tests/cluster/ledgermq_cluster",
    "jepsen-tests/command_line",
    "jepsen-tests/harness/ledgermq_harness",
    "jepsen-tests/official_rust_sdk",
    "jepsen-tests/stored::archives",
    "jepsen-tests/stored::compaction",
    "jepsen-tests/transactions_under_kills",
    "jepsen-tests/upgrade::data_of_the_first_release_is_all_there_and_is_upgraded_on_demand",
    "jepsen-tests/upgrade::data_of_the_first_release_reaches_a_node_with_an_empty_disk",
    "nameserver/ledgermq_nameserver",
    "nameserver/nameserver",
    "raft-store/ledgermq_raft_store",
    "runner",
]
# Tests of those programs that only the full tier runs.
NOT_IN_GATE = [
    # They assert an upper bound on elapsed time or CPU time.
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
    "broker/server/broker::retention",
    "broker/server/broker::three_nodes::a_planned_stop_hands_over_ends_polls_and_fails_no_send",
    "broker/server/broker::three_nodes::an_operator_hears_in_time_that_a_group_has_no_leader",
    "broker/server/broker::transaction_steps",
    "cli/access::everywhere::nodes_that_nobody_asks_leave_the_processor_alone",
    "client/failover::a_send_that_waits_for_an_earlier_one_of_its_group_has_no_more_time_for_it",
    "client/failover::a_silent_node_costs_half_a_second_once_and_not_an_attempt_each_time",
    "common/listener/port::idle_connections",
    # They need curl, jq or the OpenAPI validator.
    "broker/protocols/http/ledgermq_http::openapi::tests::the_document_is_valid_openapi",
    "broker/server/broker::http_api::access::both_versions_of_http_work_with_and_without_tls_as_the_mode_says",
    "broker/server/broker::http_api::bad_input::oversized_endless_and_slow_requests_are_cut_off_and_store_nothing",
    "broker/server/broker::http_api::manual",
    # They mount a tmpfs, which needs root.
    "broker/server/broker::full_disk",
    "broker/state/ledgermq_state::tests::full_disk::a_checkpoint_without_room_leaves_the_one_before_and_the_next_one_has_everything",
]
# Tests of the gate that `--quick` omits, because they take most of its time.
NOT_QUICK = [
    "broker/server/broker",
    "cli/access",
    "doc",
    "jepsen-tests/batches_and_broadcast",
    "jepsen-tests/official_rust_sdk",
    "jepsen-tests/sim/seeds",
    "jepsen-tests/stored",
    "jepsen-tests/upgrade",
]
FULL_SEEDED = ["jepsen-tests/fuzz", "jepsen-tests/sim"]
CONTAINERS = ["jepsen-tests/compose"]
# Started first in their phase, so that none of them runs alone at its end.
LONG = ["doc", "jepsen-tests/chaos_suite", "jepsen-tests/fuzz/coverage", "jepsen-tests/sim/seeds"]
ALL_NAMES = GATE_SEEDED + GATE_REAL_TIME + NOT_IN_GATE + NOT_QUICK + FULL_SEEDED + CONTAINERS + LONG


def matches(test: Test, names: list[str]) -> bool:
    return any(f"{test.id}::".startswith((f"{name}::", f"{name}/")) for name in names)


def unmatched(tests: list[Test], names: list[str]) -> list[str]:
    return [name for name in names if not any(matches(test, [name]) for test in tests)]


def in_gate(test: Test) -> bool:
    return matches(test, GATE_SEEDED + GATE_REAL_TIME) and not matches(test, NOT_IN_GATE)


def is_quick(test: Test) -> bool:
    return in_gate(test) and not matches(test, NOT_QUICK)


def is_seeded(test: Test) -> bool:
    return matches(test, GATE_SEEDED + FULL_SEEDED)
