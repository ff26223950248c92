"""Tests a running broker with kafka-python, confluent-kafka and kcat.

Each reads what the others write. `.ci/clients` starts the broker and runs this script.
If the third argument is the broker's certificate, the clients use SASL/PLAIN over TLS.
"""

import logging
import os
import re
import signal
import subprocess
import sys
import threading
import time
import uuid

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic, ResourceType,
)
from kafka import KafkaConsumer, KafkaProducer
from kafka import TopicPartition as Partition
from kafka.admin import ConfigResource as Resource, ConfigResourceType, KafkaAdminClient, NewTopic as Topic, OffsetSpec
from kafka.errors import KafkaError, OffsetOutOfRangeError
from kafka.structs import OffsetAndMetadata

BROKER, COUNT = sys.argv[1], int(sys.argv[2])
CERTIFICATE = sys.argv[3] if len(sys.argv) > 3 else None
PASSWORD = "high tide at noon"
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def confluent_config(password=PASSWORD):
    """The connection settings for confluent-kafka."""
    if not CERTIFICATE:
        return {"bootstrap.servers": BROKER}
    return {"bootstrap.servers": BROKER, "security.protocol": "SASL_SSL", "ssl.ca.location": CERTIFICATE,
            "sasl.mechanisms": "PLAIN", "sasl.username": "ann", "sasl.password": password}


def python_config(password=PASSWORD):
    """The connection settings for kafka-python."""
    if not CERTIFICATE:
        return {"bootstrap_servers": BROKER}
    return {"bootstrap_servers": BROKER, "security_protocol": "SASL_SSL", "ssl_cafile": CERTIFICATE,
            "sasl_mechanism": "PLAIN", "sasl_plain_username": "ann", "sasl_plain_password": password}


def kcat_command(*options, settings=None):
    """A kcat command line with the connection settings."""
    return ["kcat", *options, *(f"-X{name}={value}" for name, value in {**confluent_config(), **(settings or {})}.items())]


ADMIN = AdminClient(confluent_config())


def step(text):
    print(f"{time.monotonic() - START:6.1f} s  {text}", flush=True)


def create(config=None, partitions=1):
    """Creates a topic with a unique name, and returns the name."""
    name = f"t-{uuid.uuid4().hex[:12]}"
    for done in ADMIN.create_topics([NewTopic(name, partitions, 1, config=config or {})]).values():
        done.result(30)
    return name


def record(number):
    """A record's key, value and headers. Some lack a key or a value, but none both, which not all clients can send."""
    key = None if number % 10 == 3 else b"key %d" % number
    value = None if number % 10 == 0 else b"value %d " % number + b"." * (number % 200)
    return key, value, [("number", b"%d" % number), ("empty", b"")]


def write_with_confluent(topic, codec, numbers, make=record):
    lost = []
    producer = Producer({
        **confluent_config(), "compression.type": codec, "linger.ms": 5, "enable.idempotence": True,
        "queue.buffering.max.messages": 1_000_000,
    })
    for number in numbers:
        key, value, headers = make(number)
        while True:
            try:
                producer.produce(topic, value, key, headers=headers, on_delivery=lambda error, _: error and lost.append(error))
                break
            except BufferError:
                producer.poll(0.1)
        producer.poll(0)
    assert producer.flush(120) == 0 and not lost, lost[:3]


def write_with_python(topic, codec, numbers, make=record):
    producer = KafkaProducer(**python_config(), compression_type=None if codec == "none" else codec, linger_ms=5)
    sent = []
    for number in numbers:
        key, value, headers = make(number)
        sent.append(producer.send(topic, value, key, headers=headers))
    producer.flush(120)
    places = [(answer.partition, answer.offset) for answer in (future.get(60) for future in sent)]
    # The sort is stable: within each partition the order is that of sending.
    assert sorted(places) == sorted(places, key=lambda place: place[0])
    producer.close()


def read_with_confluent(topic, count, offset=0):
    """Reads up to `count` records from `offset` on, as (offset, key, value, headers). Stops at the end of the log."""
    consumer = Consumer({
        **confluent_config(), "group.id": "alone", "enable.auto.commit": False, "auto.offset.reset": "earliest",
        "enable.partition.eof": True,
    })
    consumer.assign([TopicPartition(topic, 0, offset)])
    records, ended, last = [], False, time.monotonic()
    while len(records) < count and not ended:
        messages = consumer.consume(10_000, 0.2)
        last = time.monotonic() if messages else last
        assert time.monotonic() < last + 20, f"{topic} delivered nothing after {len(records)} records"
        for message in messages:
            if message.error():
                assert message.error().name() == "_PARTITION_EOF", message.error()
                ended = True
            else:
                records.append((message.offset(), message.key(), message.value(), message.headers() or []))
    consumer.close()
    return records


def read_with_python(topic, count, offset=0, reset="earliest"):
    consumer = KafkaConsumer(**python_config(), auto_offset_reset=reset, enable_auto_commit=False, check_crcs=True)
    partition = Partition(topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, offset)
    end, records = consumer.end_offsets([partition])[partition], []
    while len(records) < count and consumer.position(partition) < end:
        for batch in consumer.poll(20_000, max_records=10_000).values():
            records += [(of.offset, of.key, of.value, list(of.headers)) for of in batch]
    consumer.close()
    return records


def read_with_kcat(topic, count, offset=0):
    """Reads to the end of the log, ignoring `count`. kcat prints key and value lengths, with -1 for null."""
    command = kcat_command("-C", "-t", topic, "-p", "0", "-o", str(offset), "-e", "-q", "-f", r"%o %K %S\x01%k%s%h\x02",
                      settings={"auto.offset.reset": "earliest"})
    output = subprocess.run(command, stdout=subprocess.PIPE, timeout=300, check=True).stdout
    records, at = [], 0
    while at < len(output):
        start = output.index(b"\x01", at) + 1
        number, key, value = map(int, output[at:start - 1].split())
        key_end = start + max(key, 0)
        value_end = key_end + max(value, 0)
        at = output.index(b"\x02", value_end) + 1
        headers = [tuple(header.split(b"=")) for header in output[value_end:at - 1].split(b",") if header]
        records.append((number, None if key < 0 else output[start:key_end], None if value < 0 else output[key_end:value_end],
                        [(name.decode(), content) for name, content in headers]))
    return records


def round_trips():
    """Everything that is written by one client is read by another: keys, headers, tombstones, in every codec."""
    for codec in CODECS:
        for write, read, part in [(write_with_confluent, read_with_python, 0.2), (write_with_python, read_with_confluent, 0.1),
                                  (write_with_python, read_with_kcat, 0.1), (write_with_confluent, read_with_confluent, 0.6)]:
            topic, count = create(), int(COUNT * part / len(CODECS))
            write(topic, codec, range(count))
            records = read(topic, count)
            assert records == [(number, *record(number)) for number in range(count)], f"{codec}: {len(records)} of {count}"
        step(f"{codec}: written and read by each")


def wait_for(what, condition, seconds=30):
    end = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < end, f"{what} within {seconds} s"
        time.sleep(0.1)
    return found


def earliest(topic):
    consumer = Consumer({**confluent_config(), "group.id": "alone"})
    low, _ = consumer.get_watermark_offsets(TopicPartition(topic, 0), 10)
    consumer.close()
    return low


def kilobyte(keys):
    """Returns a function that makes 1 kB records, cycling through `keys` distinct keys."""
    return lambda number: (b"%d" % (number % keys), b"%d " % number + b"x" * 1_000, [])


def set_config(topic, **settings):
    entries = [ConfigEntry(name.replace("_", "."), value, incremental_operation=AlterConfigOpType.SET) for name, value in settings.items()]
    for done in ADMIN.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)]).values():
        done.result(30)


def retention():
    """Expired records are gone for every client, and a consumer below the log start follows auto.offset.reset."""
    topic = create({"segment.bytes": str(2 << 20)})
    write_with_confluent(topic, "none", range(8_000), kilobyte(8_000))
    assert earliest(topic) == 0
    set_config(topic, retention_bytes="0")
    # Two segments hold 4,000 records. All but the newest expire, in one pass or two.
    start = wait_for("old segments expired", lambda: (low := earliest(topic)) > 6_000 and low)
    assert start < 8_000
    for read in [read_with_confluent, read_with_python, read_with_kcat]:
        records = read(topic, 8_000)
        assert [of[0] for of in records] == list(range(start, 8_000)), "an offset that is gone leads to the earliest one"
    try:
        read_with_python(topic, 1, reset="none")
        raise AssertionError("an offset that is gone was read")
    except OffsetOutOfRangeError:
        pass
    step(f"retention: seen by all, offsets from {start} on")


def compaction():
    """A compacted topic is a table: the newest value of each key is there, at its old offset, and most others are not."""
    topic = create({"cleanup.policy": "compact", "segment.bytes": str(2 << 20), "min.cleanable.dirty.ratio": "0.01"})
    make = kilobyte(100)
    # Random values do not compress, so they fill segments however they are batched.
    write_with_confluent(topic, "lz4", range(20_000), lambda number: (make(number)[0], os.urandom(960), []))
    write_with_python(topic, "none", range(50), lambda number: (b"%d" % number, None, []))
    records = wait_for("old values were compacted", lambda: (found := read_with_python(topic, 1 << 30)) and len(found) < 15_000 and found)
    for found in [records, read_with_confluent(topic, 1 << 30), read_with_kcat(topic, 1 << 30)]:
        table = {}
        for offset, key, value, _ in found:
            table[key] = (offset, value is None)
        expected = {b"%d" % key: (20_000 + key, True) if key < 50 else (19_900 + key, False) for key in range(100)}
        assert table == expected
    step(f"compaction: a table of 100 keys in {len(records)} records of 20,050")


def administration():
    """Settings read back as they were set; partitions are added and the topic is deleted."""
    topic = create({"retention.ms": "60000"})
    resource = ConfigResource(ResourceType.TOPIC, topic)

    def settings():
        (described,) = ADMIN.describe_configs([resource]).values()
        return {name: entry.value for name, entry in described.result(30).items()}

    assert settings()["retention.ms"] == "60000"
    wanted = {"retention.ms": "-1", "retention.bytes": "0", "cleanup.policy": "compact,delete", "segment.ms": "60000",
              "min.cleanable.dirty.ratio": "0.25", "delete.retention.ms": "5"}
    set_config(topic, **{name.replace(".", "_"): value for name, value in wanted.items()})
    assert settings().items() >= wanted.items(), settings()
    for done in ADMIN.create_partitions([NewPartitions(topic, 3)]).values():
        done.result(30)
    assert len(ADMIN.list_topics(topic, 10).topics[topic].partitions) == 3
    for done in ADMIN.delete_topics([topic]).values():
        done.result(30)
    assert topic not in ADMIN.list_topics(timeout=10).topics
    step("administration: settings read back, partitions made, a topic deleted")


def administration_with_python():
    """The same with kafka-python, which uses other API versions. It also sets group offsets and deletes records."""
    admin, topic, group = KafkaAdminClient(**python_config()), f"t-{uuid.uuid4().hex[:12]}", f"g-{uuid.uuid4().hex[:12]}"

    def settings():
        return {name: of["value"] for name, of in admin.describe_configs([Resource(ConfigResourceType.TOPIC, topic)])["topic"][topic].items()}

    admin.create_topics([Topic(topic, 2, 1, topic_configs={"retention.ms": "60000"})])
    assert settings() == {"retention.ms": "60000"}, settings()
    admin.alter_configs([Resource(ConfigResourceType.TOPIC, topic, configs={"retention.bytes": "0"})])
    assert settings()["retention.bytes"] == "0", settings()
    admin.create_partitions({topic: 3})
    (described,) = admin.describe_topics([topic])
    assert len(described["partitions"]) == 3, described
    write_with_confluent(topic, "none", range(100), lambda number: (b"same", b"%d" % number, []))
    end_offsets = admin.list_partition_offsets({Partition(topic, part): OffsetSpec.LATEST for part in range(3)})
    (place,) = [place for place, end in end_offsets.items() if end.offset == 100]
    admin.delete_records({place: 40})
    assert admin.list_partition_offsets({place: OffsetSpec.EARLIEST})[place].offset == 40
    admin.alter_group_offsets(group, {place: OffsetAndMetadata(70, "here", -1)})
    assert admin.list_group_offsets(group)[group][place].offset == 70
    assert admin.describe_groups([group])[group]["group_state"] == "Empty"
    assert admin.delete_groups([group])[group] == "OK"
    admin.delete_topics([topic])
    assert topic not in admin.list_topics()
    admin.close()
    step("administration by kafka-python: settings, partitions, records and offsets")


class Member(threading.Thread):
    """A group member that uses one of the clients. It records what it reads, and commits it."""

    def __init__(self, client, group, topic, read):
        super().__init__(daemon=True)
        self.client, self.group, self.topic, self.read = client, group, topic, read
        self.assigned, self.stopping, self.failed = set(), False, None
        self.start()

    def run(self):
        try:
            {"confluent": self.consume_with_confluent, "python": self.consume_with_python, "kcat": self.consume_with_kcat}[self.client]()
        except Exception as error:  # the main thread reports it
            self.failed = error

    def consume_with_confluent(self):
        consumer = Consumer({**confluent_config(), "group.id": self.group, "enable.auto.commit": False,
                             "auto.offset.reset": "earliest", "session.timeout.ms": 6000, "heartbeat.interval.ms": 200})
        consumer.subscribe([self.topic])
        while not self.stopping:
            messages = [message for message in consumer.consume(500, 0.1) if not message.error()]
            self.assigned = {part.partition for part in consumer.assignment()}
            self.read += [(message.partition(), message.offset()) for message in messages]
            if messages:
                try:
                    consumer.commit(asynchronous=False)
                except KafkaException:
                    pass  # the group has rebalanced, and the new owner reads these records again
        consumer.close()

    def consume_with_python(self):
        consumer = KafkaConsumer(self.topic, **python_config(), group_id=self.group, enable_auto_commit=False,
                                 auto_offset_reset="earliest", session_timeout_ms=6000, heartbeat_interval_ms=200)
        while not self.stopping:
            batches = consumer.poll(100, max_records=500)
            self.assigned = {part.partition for part in consumer.assignment()}
            self.read += [(message.partition, message.offset) for batch in batches.values() for message in batch]
            if batches:
                try:
                    consumer.commit()
                except KafkaError:
                    pass
        consumer.close()

    def consume_with_kcat(self):
        """kcat prints its assignment to standard error, and commits automatically."""
        settings = {"auto.offset.reset": "earliest", "session.timeout.ms": 6000, "heartbeat.interval.ms": 200, "auto.commit.interval.ms": 200}
        command = kcat_command("-G", self.group, "-u", "-f", r"%p %o\n", settings=settings) + [self.topic]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            def track_assignment():
                for line in process.stderr:
                    if "assigned:" in line:
                        self.assigned = {int(part) for part in re.findall(r"\[(\d+)\]", line.split("assigned:")[1])}
                    elif "revoked:" in line:
                        self.assigned = set()

            def end():
                while not self.stopping:
                    time.sleep(0.1)
                process.send_signal(signal.SIGTERM)

            for work in [track_assignment, end]:
                threading.Thread(target=work, daemon=True).start()
            for line in process.stdout:
                self.read.append(tuple(map(int, line.split())))

    def leave(self):
        self.stopping = True
        self.join(30)
        assert not self.is_alive() and not self.failed, self.failed


def groups():
    """Members of all clients share partitions while others come and go: every record is read, and what was committed is not read again."""
    topic, group, read = create(partitions=6), f"g-{uuid.uuid4().hex[:12]}", []
    count = min(COUNT, 60_000)

    def shared(*members):
        def condition():
            for member in members:
                assert not member.failed, member.failed
            parts = [part for member in members for part in member.assigned]
            return sorted(parts) == list(range(6)) and all(member.assigned for member in members)
        return condition

    first = Member("confluent", group, topic, read)
    wait_for("one member has all", shared(first))
    second = Member("python", group, topic, read)
    wait_for("two members share", shared(first, second))
    write_with_confluent(topic, "none", range(count), kilobyte(1_000))
    third = Member("kcat", group, topic, read)
    wait_for("three members share", shared(first, second, third))
    first.leave()
    wait_for("two are left", shared(second, third))
    write_with_python(topic, "lz4", range(count, 2 * count), kilobyte(1_000))
    wait_for("every record was read", lambda: len(set(read)) >= 2 * count, 60)
    assert len(set(read)) == 2 * count, f"{len(set(read))} of {2 * count}"
    described = next(iter(ADMIN.describe_consumer_groups([group]).values())).result(30)
    assert described.state.name == "STABLE" and len(described.members) == 2, described
    second.leave()
    third.leave()
    again = []
    last = Member("python", group, topic, again)
    wait_for("the last one has all", shared(last))
    time.sleep(1)
    last.leave()
    assert not again, f"{len(again)} records were read again that had been committed"
    assert group in [of.group_id for of in ADMIN.list_consumer_groups().result(30).valid]
    next(iter(ADMIN.delete_consumer_groups([group]).values())).result(30)
    step(f"groups: {len(read)} records read by members of all clients, {len(read) - 2 * count} of them twice")


def refusals():
    """Both clients report a wrong password as an authentication failure."""
    handler = logging.Handler()
    reasons = []
    handler.emit = lambda record: reasons.append(record.getMessage())
    logging.getLogger("kafka").addHandler(handler)
    try:
        KafkaProducer(**python_config("low tide at six"), bootstrap_timeout_ms=5000)
        raise AssertionError("a wrong password was accepted")
    except KafkaError:
        # kafka-python retries until its timeout, and gives the reason only in its log.
        assert any("SaslAuthenticationFailed" in reason for reason in reasons), reasons
    logging.getLogger("kafka").removeHandler(handler)
    errors = []
    admin = AdminClient({**confluent_config("low tide at six"), "error_cb": errors.append})
    wait_for("the password refused", lambda: (admin.poll(0.1), [error for error in errors if error.name() == "_AUTHENTICATION"])[1])
    step("a wrong password: refused to both")


START = time.monotonic()
administration()
administration_with_python()
if CERTIFICATE:
    refusals()
else:
    groups()
    retention()
    compaction()
round_trips()
step("done")
