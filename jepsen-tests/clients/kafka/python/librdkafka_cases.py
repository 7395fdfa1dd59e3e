"""The cases of librdkafka: through confluent-kafka, and in an older release through kcat."""

import json
import os
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import confluent_kafka as kafka  # type: ignore[import-not-found]
from confluent_kafka import admin as kafka_admin

PATIENCE_S = 120
CODECS = ["gzip", "snappy", "lz4", "zstd"]
OUTPUT = threading.Lock()
IS_OVER = threading.Event()


def settings() -> dict[str, Any]:
    common = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP"]}
    if user := os.environ.get("LEDGERMQ_ACCESS_KEY"):
        common["security.protocol"] = "SASL_PLAINTEXT"
        common["sasl.mechanism"] = "SCRAM-SHA-256"
        common["sasl.username"] = user
        common["sasl.password"] = os.environ["LEDGERMQ_SECRET_KEY"]
    return common


def until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition did not hold within {PATIENCE_S} s")
        time.sleep(0.01)


class Case:
    """One case. Its topic, consumer group and transactional id all have the same name."""

    def __init__(self, label: str) -> None:
        self.label = label
        self.name = os.environ["KAFKA_PREFIX"] + label

    def see(self, what: str, value: object) -> None:
        with OUTPUT:
            print(f"{self.label}.{what}\t{str(value).replace(self.name, 'NAME')}", flush=True)

    def settle(self, what: str, expected: object, read: Callable[[], object]) -> None:
        """Observes a value that an election or a slow node can change for a moment."""
        deadline = time.monotonic() + PATIENCE_S
        while (value := read()) != expected and time.monotonic() < deadline:
            time.sleep(0.1)
        self.see(what, value)

    def create_topic(self, partitions: int, config: dict[str, str] | None = None) -> None:
        admin = kafka_admin.AdminClient(settings())
        topic = kafka_admin.NewTopic(self.name, partitions, 3, config=config or {})
        admin.create_topics([topic])[self.name].result()
        # Each of Kafka's brokers learns of the topic by itself.
        ends = {kafka.TopicPartition(self.name, index): kafka_admin.OffsetSpec.latest() for index in range(partitions)}
        until(lambda: all(found.exception() is None for found in admin.list_offsets(ends).values()))

    def producer(self, **more: object) -> Any:
        return kafka.Producer(settings() | {key.replace("_", "."): value for key, value in more.items()})

    def transactional(self) -> Any:
        producer = self.producer(transactional_id=self.name)
        producer.init_transactions(PATIENCE_S)
        producer.list_topics(self.name, PATIENCE_S)
        return producer

    def consumer(self, **more: object) -> Any:
        own = {"group_id": self.name, "auto_offset_reset": "earliest", "enable_auto_commit": False}
        own |= {"heartbeat_interval_ms": 500} | more
        return kafka.Consumer(settings() | {key.replace("_", "."): value for key, value in own.items()})

    def kcat_command(self, *arguments: str) -> list[str]:
        own = settings()
        if "sasl.username" in own:
            # A test cluster has self-signed certificates.
            own |= {"security.protocol": "SASL_SSL", "enable.ssl.certificate.verification": "false"}
        return ["kcat", *(f"-X{key}={value}" for key, value in own.items()), *arguments]

    def kcat(self, *arguments: str, text: str = "") -> str:
        command = self.kcat_command(*arguments)
        return subprocess.run(
            command, input=text, stdout=subprocess.PIPE, text=True, timeout=PATIENCE_S, check=True
        ).stdout


def poll(consumer: Any, count: int) -> list[Any]:
    messages: list[Any] = []

    def has_enough() -> bool:
        messages.extend(message for message in consumer.consume(100, 0.1) if not message.error())
        return len(messages) >= count

    until(has_enough)
    return messages


def values(messages: list[Any]) -> list[str]:
    return sorted(f"{message.partition()}@{message.offset()}={message.value().decode()}" for message in messages)


def codecs(test: Case) -> None:
    """The value fits the topic's limit only if the client compresses it, which it may silently decline to do."""
    test.create_topic(len(CODECS), {"max.message.bytes": "20000"})
    value = b"compressible " * 10_000
    for partition, codec in [(0, "none"), *enumerate(CODECS)]:
        producer = test.producer(compression_type=codec, enable_idempotence=True)
        errors: list[Any] = []
        headers = [("h", b"1"), ("h", None)]
        producer.produce(test.name, value, None, partition, lambda error, _, to=errors: to.append(error), headers=headers)
        producer.flush(PATIENCE_S)
        test.see(f"{codec}.errors", [error.name() for error in errors if error])
    consumer = test.consumer(check_crcs=True)
    consumer.subscribe([test.name])
    for message in poll(consumer, len(CODECS)):
        test.see(CODECS[message.partition()], [message.offset(), message.value() == value, message.headers()])
    consumer.close()


def cooperative(test: Case) -> None:
    test.create_topic(4)
    revoked: list[Any] = []
    first, second = (test.consumer(partition_assignment_strategy="cooperative-sticky") for _ in range(2))
    first.subscribe([test.name], on_revoke=lambda _, partitions: revoked.extend(partitions))
    until(lambda: first.poll(0.1) is None and len(first.assignment()) == 4)
    second.subscribe([test.name])
    until(lambda: first.poll(0.1) is None and second.poll(0.1) is None and len(second.assignment()) == 2)
    test.see("kept-and-revoked", [len(first.assignment()), len(revoked)])
    admin = kafka_admin.AdminClient(settings())

    def times_listed() -> int:
        return sum(group.group_id == test.name for group in admin.list_consumer_groups().result().valid)

    test.settle("listed", 1, times_listed)
    first.close()
    second.close()


def static(test: Case) -> None:
    test.create_topic(2)
    first = test.consumer(group_instance_id="one")
    first.subscribe([test.name])
    until(lambda: first.poll(0.1) is None and len(first.assignment()) == 2)
    second = test.consumer(group_instance_id="one")
    second.subscribe([test.name])
    until(lambda: second.poll(0.1) is None and len(second.assignment()) == 2)

    def is_fenced() -> bool:
        message = first.poll(0.1)
        return message is not None and "fenced" in message.error().str()

    until(is_fenced)
    test.see("successor", len(second.assignment()))
    second.close()


def transactions(test: Case) -> None:
    test.create_topic(2)
    producer, consumer = test.transactional(), test.consumer()
    consumer.subscribe([test.name])
    until(lambda: consumer.poll(0.1) is None and len(consumer.assignment()) == 2)
    for number, commits in enumerate([True, False, True, False]):
        producer.begin_transaction()
        for partition in range(2):
            producer.produce(test.name, f"v{number}", partition=partition)
        offsets = [kafka.TopicPartition(test.name, 0, 100 + number)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), PATIENCE_S)
        producer.flush(PATIENCE_S)
        (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_S)
    test.see("committed", values(poll(consumer, 4)))
    test.see("offset", consumer.committed([kafka.TopicPartition(test.name, 0)], PATIENCE_S)[0].offset)
    consumer.close()
    producer.begin_transaction()
    producer.produce(test.name, "zombie", partition=0)
    producer.flush(PATIENCE_S)
    test.transactional()
    try:
        producer.commit_transaction(PATIENCE_S)
        test.see("zombie", "committed")
    except kafka.KafkaException as error:
        test.see("zombie", [error.args[0].name(), error.args[0].fatal()])
    test.see("kcat", test.kcat("-C", "-t", test.name, "-p0", "-e", "-f%o=%s ").split())


def kcat(test: Case) -> None:
    test.create_topic(2, {"max.message.bytes": "20000"})

    def metadata() -> Any:
        return json.loads(test.kcat("-L", "-J", "-t", test.name))

    test.settle("partitions", [3, 3], lambda: [len(of["replicas"]) for of in metadata()["topics"][0]["partitions"]])
    test.settle("brokers", 3, lambda: len(metadata()["brokers"]))
    for codec in CODECS:
        test.kcat("-P", "-t", test.name, "-p0", "-K:", "-z", codec, "-Hh=1", text=f"{codec}:{'v' * 50_000}\n")
    test.see("records", test.kcat("-C", "-t", test.name, "-e", "-f%p,%o,%k,%S,%h ").split())
    test.see("last", test.kcat("-C", "-t", test.name, "-p0", "-o-1", "-e", "-f%k"))
    test.see("by-time", test.kcat("-Q", "-t", f"{test.name}:0:1").strip())
    for run in ["first", "second"]:
        options = ["-G", test.name, "-Xauto.offset.reset=earliest", "-e", "-f%o "]
        test.see(f"group-{run}", test.kcat(*options, test.name).split())


class Member(threading.Thread):
    """A consumer that notes a partition which another member still owns."""

    def __init__(self, test: Case, protocol: str, owners: dict[int, "Member"], received: set[bytes]) -> None:
        super().__init__(daemon=True)
        own = {"group.id": test.name, "auto.offset.reset": "earliest", "group.protocol": protocol}
        classic = {"partition.assignment.strategy": "range", "heartbeat.interval.ms": 500}
        self.consumer = kafka.Consumer(settings() | own | (classic if protocol == "classic" else {}))
        self.consumer.subscribe([test.name], on_assign=self.gain, on_revoke=self.give_up, on_lost=self.lose)
        self.protocol, self.owners, self.received = protocol, owners, received
        self.faults: list[str] = []
        self.has_received = self.stops = False
        self.start()

    def gain(self, _: Any, partitions: list[Any]) -> None:
        for of in partitions:
            if self.owners.setdefault(of.partition, self) is not self:
                self.faults.append(f"two owners of partition {of.partition}")

    def give_up(self, _: Any, partitions: list[Any]) -> None:
        for of in partitions:
            self.owners.pop(of.partition, None)

    def lose(self, consumer: Any, partitions: list[Any]) -> None:
        # Kafka may tell a classic member so when its group changes back.
        if self.protocol == "consumer":
            self.faults.append("a member lost its partitions")
        self.give_up(consumer, partitions)

    def run(self) -> None:
        while not self.stops:
            for message in self.consumer.consume(100, 0.1):
                if not message.error():
                    self.received.add(message.value())
                    self.has_received = True
        self.consumer.close()

    def stop(self) -> list[str]:
        self.stops = True
        self.join()
        return self.faults


def members(test: Case) -> None:
    """Members keep joining and leaving a group, which thereby moves between both protocols, also while a node is killed."""
    test.create_topic(6)
    protocols = ["classic", "consumer", "consumer", "consumer", "classic", "classic"]
    producer = test.producer(enable_idempotence=True)
    owners: dict[int, Member] = {}
    received: set[bytes] = set()
    live: list[Member] = []
    faults: list[str] = []
    turn = sent = 0

    def newest_has_received() -> bool:
        nonlocal sent
        producer.produce(test.name, str(sent), partition=sent % 6)
        producer.poll(0.05)
        sent += 1
        return live[-1].has_received

    while turn < len(protocols) or not IS_OVER.is_set():
        live.append(Member(test, protocols[turn % len(protocols)], owners, received))
        until(newest_has_received)
        if len(live) > 2:
            faults += live.pop(0).stop()
        turn += 1
    producer.flush(PATIENCE_S)
    test.settle("skipped", 0, lambda: sent - len(received))
    test.see("faults", faults + [fault for member in live for fault in member.stop()])


def failover(test: Case) -> None:
    """Idempotent and transactional producers, kcat and a consumer group keep working while a node is killed."""
    test.create_topic(4)
    errors: list[Any] = []
    revoked: list[Any] = []
    received: list[Any] = []
    expected: dict[tuple[bytes, int], list[int]] = {}
    plain, transactional, consumer = test.producer(enable_idempotence=True), test.transactional(), test.consumer()
    consumer.subscribe([test.name], on_revoke=lambda _, partitions: revoked.append(partitions))
    command = test.kcat_command("-P", "-E", "-t", test.name, "-p1", "-kkcat", "-Xenable.idempotence=true")
    over = threading.Thread(target=sys.stdin.readline)
    number, rounds_left = 0, 3
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as piped:
        while rounds_left > 0:
            commits = number % 3 != 2
            transactional.begin_transaction()
            for partition in range(4):
                plain.produce(test.name, str(number), b"plain", partition, lambda error, _: errors.append(error))
                transactional.produce(test.name, str(number), b"transactional", partition)
                for key in [b"plain", b"transactional"] if commits else [b"plain"]:
                    expected.setdefault((key, partition), []).append(number)
            # The padding fills kcat's input buffer.
            print(f"{number:<1100}", file=piped.stdin, flush=True)
            expected.setdefault((b"kcat", 1), []).append(number)
            transactional.flush(PATIENCE_S)
            (transactional.commit_transaction if commits else transactional.abort_transaction)(PATIENCE_S)
            received += [message for message in consumer.consume(100, 0.1) if not message.error()]
            if over.ident is None and received:
                print("half", flush=True)
                over.start()
            elif over.ident is not None and not over.is_alive():
                rounds_left -= 1
            number += 1
    test.see("kcat-status", piped.returncode)
    test.see("failed-sends", [plain.flush(PATIENCE_S), [error for error in errors if error]])
    received += poll(consumer, sum(map(len, expected.values())) - len(received))
    test.see("rebalances", len(revoked))
    consumer.close()
    actual: dict[tuple[bytes, int], list[int]] = {}
    for message in received:
        actual.setdefault((message.key(), message.partition()), []).append(int(message.value()))
    test.see("received", "all, once, in order" if actual == expected else f"{actual} instead of {expected}")


def run(body: Callable[[Case], None]) -> None:
    test = Case(body.__name__)
    try:
        body(test)
    except (kafka.KafkaException, OSError, subprocess.SubprocessError) as error:
        traceback.print_exc()
        test.see("aborted", repr(error))


if __name__ == "__main__":
    with ThreadPoolExecutor(8) as pool:
        changing = pool.submit(run, members)
        try:
            list(pool.map(run, [codecs, cooperative, static, transactions, kcat]))
            run(failover)
        finally:
            IS_OVER.set()
        changing.result()
