"""Scenarios with unmodified MQTT clients: paho-mqtt, mosquitto_pub and mosquitto_sub.

    mqtt_clients.py ledgermq|mosquitto PORT... [-- SCENARIO...]

Both servers must give the results that are written here. Each call of `differs` is a row in docs/reference/mqtt.md. Successive
connections go to successive ports, so that on a cluster they meet through different nodes.
"""

import itertools
import queue
import socket
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

ARGUMENTS = list(itertools.takewhile(lambda argument: argument != "--", sys.argv[1:]))
SERVER, PORTS = ARGUMENTS[0], itertools.cycle(map(int, ARGUMENTS[1:]))
WITHIN_S = 60
VERSIONS = (paho.MQTTv311, paho.MQTTv5)
SCENARIOS = []


def scenario(function):
    SCENARIOS.append(function)
    return function


def differs(ledgermq, mosquitto):
    return ledgermq if SERVER == "ledgermq" else mosquitto


def same(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def properties(packet, **values):
    result = Properties(packet)
    for name, value in values.items():
        setattr(result, name, value)
    return result


class Client:
    """A paho client whose calls wait for their acknowledgements."""

    def __init__(self, client_id="", version=paho.MQTTv5, clean=True, will=None, manual_ack=False, **connect):
        is_v5 = version == paho.MQTTv5
        self.paho = paho.Client(
            paho.CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if is_v5 else clean,
            protocol=version,
            reconnect_on_failure=False,
            manual_ack=manual_ack,
        )
        self.messages, self.acks, self.ends = queue.Queue(), queue.Queue(), queue.Queue()
        self.paho.on_connect = lambda _, __, *connack: self.acks.put(connack)
        self.paho.on_subscribe = self.paho.on_unsubscribe = lambda _, __, ___, codes, ____: self.acks.put(codes)
        self.paho.on_message = lambda _, __, message: self.messages.put(message)
        self.paho.on_disconnect = lambda _, __, ___, reason, ____: self.ends.put(reason.value)
        if will:
            self.paho.will_set(**will)
        options = {"clean_start": clean, "properties": properties(PacketTypes.CONNECT, **connect)} if is_v5 else {}
        self.paho.connect("127.0.0.1", next(PORTS), **options)
        self.paho.loop_start()
        flags, reason, self.connack = self.acks.get(timeout=WITHIN_S)
        same(reason.value, 0)
        self.session_present = flags.session_present

    def subscribe(self, topic_filter, qos=1, identifier=None, **options):
        if self.paho.protocol == paho.MQTTv5:
            extra = identifier and properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier)
            self.paho.subscribe(topic_filter, options=SubscribeOptions(qos, **options), properties=extra)
        else:
            self.paho.subscribe(topic_filter, qos)
        return self.acks.get(timeout=WITHIN_S)[0].value

    def unsubscribe(self, topic_filter):
        self.paho.unsubscribe(topic_filter)
        return [code.value for code in self.acks.get(timeout=WITHIN_S)]

    def publish(self, topic, payload="", qos=1, retain=False, **values):
        extra = properties(PacketTypes.PUBLISH, **values) if values else None
        sent = self.paho.publish(topic, payload, qos, retain, extra)
        sent.wait_for_publish(WITHIN_S)
        assert sent.is_published(), f"no acknowledgement for {topic}"

    def next(self):
        return self.messages.get(timeout=WITHIN_S)

    def payloads(self, count):
        return [self.next().payload.decode() for _ in range(count)]

    def until_end(self):
        """The messages before the one with the payload `end`."""
        return list(itertools.takewhile(lambda message: message.payload != b"end", iter(self.next, None)))

    def close(self, reason=None):
        self.paho.disconnect(reason and ReasonCode(PacketTypes.DISCONNECT, identifier=reason))
        self.ends.get(timeout=WITHIN_S)

    def break_connection(self):
        self.paho.socket().shutdown(socket.SHUT_RDWR)
        self.ends.get(timeout=WITHIN_S)


def raw(*packets):
    """Sends bytes that no client would, and returns what the server sends until it closes the connection."""
    with socket.create_connection(("127.0.0.1", next(PORTS)), WITHIN_S) as connection:
        connection.sendall(b"".join(packets))
        received = b""
        try:
            while chunk := connection.recv(4096):
                received += chunk
        except ConnectionResetError:
            pass
        return received


def tool(name, *arguments, **options):
    command = [name, "-h", "127.0.0.1", "-p", str(next(PORTS)), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WITHIN_S, check=True, **options).stdout


@scenario
def the_lower_qos_of_publisher_and_subscriber_applies():
    for version, granted in itertools.product(VERSIONS, range(3)):
        subscriber, publisher, topic = Client(version=version), Client(version=version), f"qos/{version}/{granted}"
        same(subscriber.subscribe(topic, granted), granted)
        for qos in range(3):
            publisher.publish(topic, f"{qos}", qos)
            message = subscriber.next()
            same((message.topic, message.payload, message.qos), (topic, b"%d" % qos, min(qos, granted)))


@scenario
def wildcards_match_whole_levels():
    names = ["wild", "wild/", "wild/a", "wild/a/b", "wild//b", "wilder", "/wild", "wild/温度"]
    expected = {
        "wild/#": ["wild", "wild/", "wild/a", "wild/a/b", "wild//b", "wild/温度"],
        "wild/+": ["wild/", "wild/a", "wild/温度"],
        "wild/+/b": ["wild/a/b", "wild//b"],
        "+/wild": ["/wild"],
    }
    subscribers, publisher = {topic_filter: Client() for topic_filter in expected}, Client()
    for topic_filter, subscriber in subscribers.items():
        subscriber.subscribe(topic_filter)
        subscriber.subscribe("wild-end")
    for name in [*names, "$wild/wild"]:
        publisher.publish(name)
    publisher.publish("wild-end", "end")
    same({of: [message.topic for message in client.until_end()] for of, client in subscribers.items()}, expected)


@scenario
def overlapping_subscriptions():
    client = Client()
    client.subscribe("overlap/#", 0, identifier=1)
    client.subscribe("overlap/+", 1, identifier=2)
    client.subscribe("overlap-end")
    client.publish("overlap/a", "m")
    client.publish("overlap-end", "end")
    found = sorted((message.qos, sorted(message.properties.SubscriptionIdentifier)) for message in client.until_end())
    same(found, differs(ledgermq=[(1, [1, 2])], mosquitto=[(0, [1]), (1, [2])]))


@scenario
def retained_messages_are_replaced_removed_and_found_by_wildcards():
    for version in VERSIONS:
        publisher, prefix = Client(version=version), f"retained/{version}"
        for name, payload in [("a", "old"), ("a", "new"), ("b/c", "deep"), ("d", "removed"), ("d", "")]:
            publisher.publish(f"{prefix}/{name}", payload, retain=True)
        subscriber = Client(version=version)
        subscriber.subscribe(f"{prefix}/#")
        publisher.publish(f"{prefix}/a", "", retain=True)
        publisher.publish(prefix, "end")
        found = sorted((message.payload, message.retain) for message in subscriber.until_end())
        same(found, [(b"", False), (b"deep", True), (b"new", True)])


@scenario
def more_retained_messages_than_the_window_takes():
    publisher, subscriber = Client(), Client(ReceiveMaximum=3)
    sent = [publisher.paho.publish(f"many/{number}", f"{number}", 1, True) for number in range(300)]
    for message in sent:
        message.wait_for_publish(WITHIN_S)
    subscriber.subscribe("many/+")
    same(sorted(map(int, subscriber.payloads(300))), list(range(300)))


@scenario
def subscription_options():
    client = Client()
    client.publish("options/a", "kept", retain=True)
    client.subscribe("options-end")
    for topic_filter, handling, count in [("options/a", 2, 0), ("options/+", 1, 1), ("options/+", 1, 0), ("options/+", 0, 1)]:
        client.subscribe(topic_filter, retainHandling=handling)
        client.publish("options-end", "end")
        same(len(client.until_end()), count)
    client.subscribe("local", noLocal=True, retainAsPublished=True)
    client.publish("local", "own")
    Client().publish("local", "foreign", retain=True)
    message = client.next()
    same((message.payload, message.retain), (b"foreign", True))


@scenario
def unsubscribing_ends_the_deliveries():
    client = Client()
    client.subscribe("unsubscribed")
    client.subscribe("unsubscribed-end")
    same((client.unsubscribe("unsubscribed"), client.unsubscribe("unsubscribed")), ([0], [0x11]))
    client.publish("unsubscribed", "m")
    client.publish("unsubscribed-end", "end")
    same(client.until_end(), [])


@scenario
def properties_are_forwarded_in_their_order():
    values = {
        "PayloadFormatIndicator": 1,
        "ContentType": "text/plain",
        "ResponseTopic": "replies/7",
        "CorrelationData": b"\x00\xff",
        "UserProperty": [("b", "1"), ("a", "2"), ("b", "3"), ("mqtt_topic", "other")],
    }
    subscriber, old_subscriber = Client(), Client(version=paho.MQTTv311)
    subscriber.subscribe("properties")
    old_subscriber.subscribe("properties")
    Client().publish("properties", "m", MessageExpiryInterval=1000, **values)
    received = subscriber.next().properties
    same({name: getattr(received, name) for name in values}, values)
    assert 1000 - WITHIN_S <= received.MessageExpiryInterval <= 1000
    same(old_subscriber.payloads(1), ["m"])


@scenario
def a_retained_message_expires():
    client, deadline = Client(), time.monotonic() + WITHIN_S
    client.subscribe("expiring-end")
    client.publish("expiring", "m", retain=True, MessageExpiryInterval=1)
    while True:
        client.subscribe("expiring")
        client.publish("expiring-end", "end")
        if not client.until_end():
            return
        assert time.monotonic() < deadline, "the message did not expire"
        time.sleep(0.2)


@scenario
def a_persistent_session_gets_what_it_missed_except_qos_0():
    for version in VERSIONS:
        topic = f"offline/{version}"
        options = {"client_id": topic, "version": version, "SessionExpiryInterval": 300}
        first, publisher = Client(clean=False, **options), Client()
        same((first.session_present, first.subscribe(topic, 2)), (False, 2))
        first.close()
        # Once this connection is accepted, the first one has ended.
        Client(clean=False, **options).break_connection()
        for number, qos in enumerate([1, 0, 1, 2]):
            publisher.publish(topic, f"{number}", qos)
        second = Client(clean=False, **options)
        same((second.session_present, second.payloads(3)), (True, ["0", "2", "3"]))
        second.close()
        same(Client(clean=True, **options).session_present, False)


@scenario
def an_unacknowledged_message_is_sent_again_with_its_id():
    options = {"client_id": "unacknowledged", "clean": False, "SessionExpiryInterval": 300}
    first = Client(manual_ack=True, **options)
    first.subscribe("unacknowledged")
    Client().publish("unacknowledged", "m")
    sent = first.next()
    first.break_connection()
    again = Client(**options).next()
    same((sent.dup, again.dup, again.mid, again.payload), (False, True, sent.mid, b"m"))


@scenario
def a_will_is_published_unless_the_client_disconnects_normally():
    watcher = Client()
    watcher.subscribe("will/+")
    will = lambda name: {"topic": f"will/{name}", "payload": name, "qos": 1}
    for version in VERSIONS:
        Client(version=version, will=will("polite")).close()
        Client(version=version, will=will("broken")).break_connection()
        same(watcher.payloads(1), ["broken"])
    Client(will=will("asked")).close(reason=4)
    same(watcher.payloads(1), ["asked"])


@scenario
def a_reconnect_within_the_delay_cancels_the_will():
    watcher, options = Client(), {"clean": False, "SessionExpiryInterval": 3000}
    watcher.subscribe("delayed-will")

    def will(payload, delay_s):
        delay = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=delay_s)
        return {"topic": "delayed-will", "payload": payload, "qos": 1, "properties": delay}

    Client("delayed-will", will=will("cancelled", 1000), **options).break_connection()
    Client("delayed-will", will=will("published", 1), **options).break_connection()
    same(watcher.payloads(1), ["published"])


@scenario
def a_second_connection_takes_the_session_over():
    options = {"client_id": "taken", "clean": False, "SessionExpiryInterval": 300}
    first = Client(**options)
    first.subscribe("taken")
    second = Client(**options)
    same(first.ends.get(timeout=WITHIN_S), differs(ledgermq=0x8E, mosquitto=0x80))
    second.publish("taken", "m")
    same((second.session_present, second.payloads(1)), (True, ["m"]))


@scenario
def a_share_delivers_each_message_to_one_member():
    members, publisher = [Client(), Client(version=paho.MQTTv311)], Client()
    members[1].messages = members[0].messages
    same([member.subscribe("$share/workers/jobs/+", 2) for member in members], [differs(ledgermq=1, mosquitto=2)] * 2)
    for number in range(40):
        publisher.publish(f"jobs/{number}", f"{number}")
    same(sorted(map(int, members[0].payloads(40))), list(range(40)))
    publisher.publish("jobs/last", "end")
    same(members[0].until_end(), [])


@scenario
def a_message_beyond_the_maximum_packet_size_is_skipped():
    subscriber = Client(MaximumPacketSize=200)
    subscriber.subscribe("sizes")
    publisher = Client()
    publisher.publish("sizes", "x" * 300)
    publisher.publish("sizes", "small")
    same(subscriber.payloads(1), ["small"])


@scenario
def client_ids_and_limits_in_connack():
    connack = Client(SessionExpiryInterval=0xFFFFFFFF).connack
    assert connack.AssignedClientIdentifier.startswith("auto-")
    limits = [getattr(connack, name, None) for name in ("ReceiveMaximum", "TopicAliasMaximum", "SessionExpiryInterval")]
    same(limits, differs(ledgermq=[1024, 16, 7 * 86400], mosquitto=[20, 10, None]))
    persistent_without_id = b"\x10\x0c\0\x04MQTT\x04\x00\0\x3c\0\0"
    same(raw(persistent_without_id), b"\x20\x02\0\x02")
    mqtt_3_1 = b"\x10\x0f\0\x06MQIsdp\x03\x02\0\x3c\0\x01c"
    same(raw(mqtt_3_1, b"\xe0\0"), differs(ledgermq=b"\x20\x02\0\x01", mosquitto=b"\x20\x02\0\0"))


@scenario
def a_publisher_beyond_the_receive_maximum_is_not_disconnected():
    count = differs(ledgermq=1024, mosquitto=20) + 1
    publishes = b"".join(b"\x34\x09\0\x04many" + number.to_bytes(2, "big") + b"\0" for number in range(1, count + 1))
    with socket.create_connection(("127.0.0.1", next(PORTS)), WITHIN_S) as connection:
        connection.sendall(b"\x10\x0d\0\x04MQTT\x05\x02\0\x3c\0\0\0" + publishes)
        with connection.makefile("rb") as stream:
            packets = [stream.read(1) + stream.read(stream.read(1)[0]) for _ in range(1 + count)]
            connection.sendall(b"\xc0\0")
            same(stream.read(2), b"\xd0\0")
    same(packets[-1], b"\x50" + count.to_bytes(2, "big") + differs(ledgermq=b"", mosquitto=b"\x97"))


@scenario
def violations_and_silence_close_the_connection():
    def connect(keep_alive_s):
        return b"\x10\x0c\0\x04MQTT\x04\x02\0" + bytes([keep_alive_s]) + b"\0\0"

    accepted = b"\x20\x02\0\0"
    wildcard_in_name, qos_3, packet_id_0 = b"\x30\x03\0\x01#", b"\x36\x05\0\x01a\0\x01", b"\x32\x05\0\x01a\0\0"
    for violation in [connect(0), wildcard_in_name, qos_3, packet_id_0]:
        same(raw(connect(0), violation)[:4], accepted)
    same(raw(b"\xc0\0"), b"")
    same(raw(connect(1), b"\xc0\0"), accepted + b"\xd0\0")


@scenario
def the_mosquitto_tools():
    for version, qos in itertools.product(("mqttv311", "mqttv5"), "012"):
        topic, options = f"tools/{version}/{qos}", ("-V", version, "-q", qos)
        tool("mosquitto_pub", "-V", version, "-q", "1", "-t", topic, "-m", "kept", "-r")
        same(tool("mosquitto_sub", *options, "-t", topic, "-C", "1", "-F", "%r %p"), "1 kept\n")
        subscriber, lines = Client(), [f"{number}" for number in range(50)]
        subscriber.subscribe(f"{topic}/lines", 2)
        tool("mosquitto_pub", *options, "-t", f"{topic}/lines", "-l", input="\n".join(lines) + "\n")
        same(subscriber.payloads(len(lines)), lines)
    session = ("-c", "-i", "tools", "-q", "2", "-t", "tools/offline")
    tool("mosquitto_sub", *session, "-E")
    tool("mosquitto_pub", "-q", "2", "-t", "tools/offline", "-m", "missed")
    same(tool("mosquitto_sub", *session, "-C", "1"), "missed\n")


def run(function):
    try:
        function()
    except (AssertionError, queue.Empty, subprocess.SubprocessError, OSError):
        print(f"{function.__name__} failed against {SERVER}:\n{traceback.format_exc()}", file=sys.stderr)
        return False
    return True


if __name__ == "__main__":
    names = sys.argv[len(ARGUMENTS) + 2 :]
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(run, [of for of in SCENARIOS if not names or of.__name__ in names]))
    print(f"{sum(results)} of {len(results)} scenarios passed against {SERVER}")
    sys.exit(not all(results))
