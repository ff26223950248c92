"""Runs third-party clients against a broker that is killed and paused, and whose disk and clock fail.

`.ci/chaos SECONDS` runs this on a FUSE directory that injects faults. Each client's acknowledged records must be stored
once and in order, and a group's committed offsets must never decrease.
"""

import os
import random
import signal
import subprocess
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer, KafkaProducer

BROKER, PORT, SECONDS = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
SEED = int(sys.argv[4]) if len(sys.argv) > 4 else random.randrange(1 << 32)
ROOT, FAULT_PIPE = os.environ["STRANDLINE_HOSTILE_ROOT"], os.environ["STRANDLINE_HOSTILE_ORDERS"]
BROKER_LOG = os.path.join(os.path.dirname(ROOT), "broker.log")
CLOCK = os.path.join(os.path.dirname(ROOT), "clock")
ADDRESS, PARTITIONS, FLUSH_SECONDS = f"127.0.0.1:{PORT}", 2, 120
CLIENTS = ["confluent", "python", "kcat"]
# The broker is often down on purpose, so the clients do not log that.
CLIENT_CONFIG = {"bootstrap.servers": ADDRESS, "log_level": 0, "reconnect.backoff.max.ms": 500}
START = time.monotonic()
stopping = threading.Event()
failures = []


def log(text):
    print(f"{time.monotonic() - START:6.1f} s  {text}", flush=True)


def set_disk_fault(word):
    with open(FAULT_PIPE, "w") as pipe:
        pipe.write(word + "\n")


class Broker:
    """The broker process, which is restarted after each kill."""

    def start(self):
        env = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
        env.update(STRANDLINE_SEGMENT_BYTES="8MiB", STRANDLINE_RETENTION_INTERVAL="1s")
        for _ in range(100):
            self.process = subprocess.Popen(
                [BROKER, "--data", ROOT + "/store", "--listen", ADDRESS, "--admin-listen", "127.0.0.1:0", "--wrong-clock", CLOCK, "--log", "error"],
                env=env, stdout=subprocess.PIPE, stderr=open(BROKER_LOG, "a"), text=True)
            if self.process.stdout.readline():
                return
            self.process.wait()
            time.sleep(0.1)
        raise AssertionError("the broker does not start any more")

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


def inject_faults(broker):
    """Injects random faults, a few seconds apart. Returns the count of each kind."""
    rng, done = random.Random(SEED), {}
    while time.monotonic() - START < SECONDS:
        time.sleep(rng.uniform(1, 4))
        what = rng.choice(["kill", "kill", "stop", "full", "quota", "quota", "io", "clock"])
        done[what] = done.get(what, 0) + 1
        if what == "stop":
            broker.process.send_signal(signal.SIGSTOP)
            time.sleep(rng.uniform(0.5, 3))
            broker.process.send_signal(signal.SIGCONT)
        elif what == "clock":
            with open(CLOCK, "w") as clock:
                clock.write(str(rng.choice([-86_400_000, -5_000, 0, 5_000, 86_400_000])))
        else:
            if what in ("full", "quota", "io"):
                set_disk_fault(what)
                time.sleep(rng.uniform(0.5, 2))
                set_disk_fault("lift")
            if what not in ("full", "quota"):
                # A log whose write failed rejects appends until the store is reopened.
                broker.kill()
                time.sleep(rng.uniform(0, 0.5))
                broker.start()
    return done


def start_thread(work):
    """Runs `work` in a thread. If it fails, the whole test stops and fails."""
    def run():
        try:
            work()
        except Exception as error:
            failures.append(f"{work.__name__}: {error!r}")
            stopping.set()
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def value(number):
    """Most values are small, but some fill a request. On a full disk, later small ones must not overtake those."""
    return b"%d " % number + b"." * (900_000 if number % 249 == 0 else number % 300)


acknowledged = {client: set() for client in CLIENTS}


def write_with_confluent():
    producer = Producer({**CLIENT_CONFIG, "enable.idempotence": True, "linger.ms": 5, "message.timeout.ms": 600_000, "retry.backoff.ms": 50})

    def on_delivery(error, message):
        assert not error, error
        acknowledged["confluent"].add(int(message.value().split(b" ")[0]))
    number = 0
    while not stopping.is_set():
        producer.produce("confluent", value(number), partition=number % PARTITIONS, on_delivery=on_delivery)
        number += 1
        producer.poll(0)
        time.sleep(0.002 if len(producer) < 5_000 else 0.2)
    assert producer.flush(FLUSH_SECONDS) == 0, "records were never acknowledged"


def write_with_python():
    producer = KafkaProducer(bootstrap_servers=ADDRESS, enable_idempotence=True, linger_ms=5, delivery_timeout_ms=600_000, request_timeout_ms=10_000, retry_backoff_ms=50,
                             reconnect_backoff_max_ms=500, max_block_ms=600_000)
    number = 0
    while not stopping.is_set():
        sent = producer.send("python", value(number), partition=number % PARTITIONS)
        sent.add_callback(lambda _, number=number: acknowledged["python"].add(number))
        sent.add_errback(lambda error: failures.append(f"kafka-python: {error!r}"))
        number += 1
        time.sleep(0.004)
    producer.flush(FLUSH_SECONDS)
    producer.close()


def write_with_kcat():
    """Runs kcat repeatedly. A run exits with 0 only if all of its records were acknowledged."""
    number, size = 0, 500
    while not stopping.is_set():
        numbers = range(number, number + size)
        done = subprocess.run(
            ["kcat", "-E", "-P", "-b", ADDRESS, "-t", "kcat", "-p", "0", "-X", "enable.idempotence=true", "-X", "message.timeout.ms=600000", "-X", "reconnect.backoff.max.ms=500", "-X", "log_level=0"],
            input=b"".join(value(each) + b"\n" for each in numbers), stderr=subprocess.PIPE, timeout=600)
        assert done.returncode == 0, done.stderr[-500:]
        acknowledged["kcat"].update(numbers)
        number += size
        time.sleep(0.5)


def read_in_a_group():
    """Reads and commits, in a group whose members come and go."""
    while not stopping.is_set():
        consumer = Consumer({**CLIENT_CONFIG, "group.id": "readers", "enable.auto.commit": False, "auto.offset.reset": "earliest",
                             "session.timeout.ms": 6000, "heartbeat.interval.ms": 500})
        consumer.subscribe(["confluent", "python"])
        until = time.monotonic() + random.uniform(5, 20)
        while not stopping.is_set() and time.monotonic() < until:
            if any(not message.error() for message in consumer.consume(500, 0.2)):
                try:
                    consumer.commit(asynchronous=False)
                except Exception:
                    pass  # the broker is down, or the group has rebalanced
        consumer.close()


def watch_commits():
    """Checks that the group's committed offsets never decrease."""
    partitions = [TopicPartition(topic, part) for topic in ["confluent", "python"] for part in range(PARTITIONS)]
    consumer = Consumer({**CLIENT_CONFIG, "group.id": "readers"})
    last = {}
    while not stopping.is_set():
        time.sleep(0.2)
        try:
            found = consumer.committed(partitions, 5)
        except Exception:
            continue
        for partition in found:
            key = (partition.topic, partition.partition)
            assert partition.error is None or partition.offset < 0, partition
            if partition.error is None:
                assert partition.offset >= last.get(key, -1001), f"{key}: committed {last[key]}, and now {partition.offset}"
                last[key] = partition.offset
    consumer.close()
    assert sum(last.values()) > 0, "nothing was committed"


def check(client):
    """Checks that every acknowledged record is stored once, and in order."""
    # kafka-python verifies checksums at only a few megabytes a second. The other clients verify them.
    consumer = KafkaConsumer(bootstrap_servers=ADDRESS, enable_auto_commit=False, auto_offset_reset="earliest", check_crcs=False)
    from kafka import TopicPartition as Partition
    partitions = [Partition(client, part) for part in range(1 if client == "kcat" else PARTITIONS)]
    end_offsets, found = consumer.end_offsets(partitions), []
    for partition in partitions:
        consumer.assign([partition])
        consumer.seek_to_beginning(partition)
        numbers, deadline = [], time.monotonic() + 60
        while consumer.position(partition) < end_offsets[partition]:
            at = consumer.position(partition)
            assert time.monotonic() < deadline, f"{client}: {partition} is stuck at {at} of {end_offsets[partition]}"
            for batch in consumer.poll(1_000, max_records=10_000).values():
                numbers += [int(message.value.split(b" ")[0]) for message in batch]
            if consumer.position(partition) > at:
                deadline = time.monotonic() + 30
        ordered = sorted(numbers)
        doubled = [one for one, other in zip(ordered, ordered[1:]) if one == other]
        assert not doubled, f"{client}: {len(doubled)} records are there twice, {doubled[:5]}"
        assert numbers == ordered, f"{client}: records are out of order"
        found += numbers
    consumer.close()
    lost = acknowledged[client] - set(found)
    assert not lost, f"{client}: {len(lost)} of {len(acknowledged[client])} acknowledged records are lost, {sorted(lost)[:5]}"
    assert acknowledged[client], f"{client}: nothing was acknowledged"
    log(f"{client}: {len(acknowledged[client])} records acknowledged, {len(found)} found, none lost, doubled or out of order")


log(f"seed {SEED}")
broker = Broker()
broker.start()
try:
    admin = AdminClient({**CLIENT_CONFIG})
    for made in admin.create_topics([NewTopic(client, PARTITIONS, 1) for client in CLIENTS]).values():
        made.result(30)
    threads = [start_thread(work) for work in (write_with_confluent, write_with_python, write_with_kcat, read_in_a_group, read_in_a_group, watch_commits)]
    done = inject_faults(broker)
    log(f"what happened: {done}")
    stopping.set()
    for thread in threads:
        thread.join(FLUSH_SECONDS + 30)
        assert not thread.is_alive(), "a client hangs"
    assert not failures, failures[:5]
    for client in CLIENTS:
        check(client)
except BaseException:
    print("the end of the broker's log:", *open(BROKER_LOG).readlines()[-20:], sep="\n", file=sys.stderr)
    raise
finally:
    broker.kill()
