"""A broker that is killed, stopped, and whose disk and clock fail, under clients that others wrote.

`.ci/chaos SECONDS` runs this on a directory whose operations it can have fail. What is acknowledged must be there, in order and once, for each client; and what a
group has committed never goes back.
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
ROOT, ORDERS = os.environ["STRANDLINE_HOSTILE_ROOT"], os.environ["STRANDLINE_HOSTILE_ORDERS"]
SAID = os.path.join(os.path.dirname(ROOT), "said")
CLOCK = os.path.join(os.path.dirname(ROOT), "clock")
ADDRESS, PARTITIONS, SETTLED = f"127.0.0.1:{PORT}", 2, 120
CLIENTS = ["confluent", "python", "kcat"]
# That a broker is away is what this is about: nobody needs to hear of it each time.
CONNECTS = {"bootstrap.servers": ADDRESS, "log_level": 0, "reconnect.backoff.max.ms": 500}
START = time.monotonic()
ends = threading.Event()
failures = []


def say(text):
    print(f"{time.monotonic() - START:6.1f} s  {text}", flush=True)


def order(word):
    with open(ORDERS, "w") as pipe:
        pipe.write(word + "\n")


class Broker:
    """The process, which is started again whenever it has ended."""

    def start(self):
        env = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
        env.update(STRANDLINE_SEGMENT_BYTES="8MiB", STRANDLINE_RETENTION_INTERVAL="1s")
        for _ in range(100):
            self.process = subprocess.Popen(
                [BROKER, "--data", ROOT + "/store", "--listen", ADDRESS, "--admin-listen", "127.0.0.1:0", "--wrong-clock", CLOCK, "--log", "error"],
                env=env, stdout=subprocess.PIPE, stderr=open(SAID, "a"), text=True)
            if self.process.stdout.readline():
                return
            self.process.wait()
            time.sleep(0.1)
        raise AssertionError("the broker does not start any more")

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


def misfortunes(broker):
    """One thing after the other, a few seconds apart."""
    chance, done = random.Random(SEED), {}
    while time.monotonic() - START < SECONDS:
        time.sleep(chance.uniform(1, 4))
        what = chance.choice(["kill", "kill", "stop", "full", "quota", "quota", "io", "clock"])
        done[what] = done.get(what, 0) + 1
        if what == "stop":
            broker.process.send_signal(signal.SIGSTOP)
            time.sleep(chance.uniform(0.5, 3))
            broker.process.send_signal(signal.SIGCONT)
        elif what == "clock":
            with open(CLOCK, "w") as clock:
                clock.write(str(chance.choice([-86_400_000, -5_000, 0, 5_000, 86_400_000])))
        else:
            if what in ("full", "quota", "io"):
                order(what)
                time.sleep(chance.uniform(0.5, 2))
                order("lift")
            if what not in ("full", "quota"):
                # A log whose write failed takes no more until the store is opened again.
                broker.kill()
                time.sleep(chance.uniform(0, 0.5))
                broker.start()
    return done


def guarded(work):
    """A thread whose failure is everybody's."""
    def run():
        try:
            work()
        except Exception as error:
            failures.append(f"{work.__name__}: {error!r}")
            ends.set()
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def value(number):
    """Most are small, some fill a request alone: on a full disk the small ones behind them must not be stored before them."""
    return b"%d " % number + b"." * (900_000 if number % 249 == 0 else number % 300)


acknowledged = {client: set() for client in CLIENTS}


def write_by_confluent():
    producer = Producer({**CONNECTS, "enable.idempotence": True, "linger.ms": 5, "message.timeout.ms": 600_000, "retry.backoff.ms": 50})

    def heard(error, message):
        assert not error, error
        acknowledged["confluent"].add(int(message.value().split(b" ")[0]))
    number = 0
    while not ends.is_set():
        producer.produce("confluent", value(number), partition=number % PARTITIONS, on_delivery=heard)
        number += 1
        producer.poll(0)
        time.sleep(0.002 if len(producer) < 5_000 else 0.2)
    assert producer.flush(SETTLED) == 0, "records were never answered"


def write_by_python():
    producer = KafkaProducer(bootstrap_servers=ADDRESS, enable_idempotence=True, linger_ms=5, delivery_timeout_ms=600_000, request_timeout_ms=10_000, retry_backoff_ms=50,
                             reconnect_backoff_max_ms=500, max_block_ms=600_000)
    number = 0
    while not ends.is_set():
        sent = producer.send("python", value(number), partition=number % PARTITIONS)
        sent.add_callback(lambda _, number=number: acknowledged["python"].add(number))
        sent.add_errback(lambda error: failures.append(f"kafka-python: {error!r}"))
        number += 1
        time.sleep(0.004)
    producer.flush(SETTLED)
    producer.close()


def write_by_kcat():
    """One process after the other, each of which ends well when all of its records are acknowledged."""
    number, size = 0, 500
    while not ends.is_set():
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
    while not ends.is_set():
        consumer = Consumer({**CONNECTS, "group.id": "readers", "enable.auto.commit": False, "auto.offset.reset": "earliest",
                             "session.timeout.ms": 6000, "heartbeat.interval.ms": 500})
        consumer.subscribe(["confluent", "python"])
        until = time.monotonic() + random.uniform(5, 20)
        while not ends.is_set() and time.monotonic() < until:
            if any(not message.error() for message in consumer.consume(500, 0.2)):
                try:
                    consumer.commit(asynchronous=False)
                except Exception:
                    pass  # the broker is away, or work was shared anew
        consumer.close()


def watch_commits():
    """What the group has committed only grows."""
    places = [TopicPartition(topic, part) for topic in ["confluent", "python"] for part in range(PARTITIONS)]
    consumer = Consumer({**CONNECTS, "group.id": "readers"})
    last = {}
    while not ends.is_set():
        time.sleep(0.2)
        try:
            found = consumer.committed(places, 5)
        except Exception:
            continue
        for place in found:
            key = (place.topic, place.partition)
            assert place.error is None or place.offset < 0, place
            if place.error is None:
                assert place.offset >= last.get(key, -1001), f"{key}: committed {last[key]}, and now {place.offset}"
                last[key] = place.offset
    consumer.close()
    assert sum(last.values()) > 0, "nothing was committed"


def check(client):
    """Everything is there that was acknowledged, in order, once."""
    # It would work out checksums in Python, at a few megabytes a second; the other clients look at them.
    consumer = KafkaConsumer(bootstrap_servers=ADDRESS, enable_auto_commit=False, auto_offset_reset="earliest", check_crcs=False)
    from kafka import TopicPartition as Partition
    partitions = [Partition(client, part) for part in range(1 if client == "kcat" else PARTITIONS)]
    ends_at, found = consumer.end_offsets(partitions), []
    for partition in partitions:
        consumer.assign([partition])
        consumer.seek_to_beginning(partition)
        numbers, deadline = [], time.monotonic() + 60
        while consumer.position(partition) < ends_at[partition]:
            at = consumer.position(partition)
            assert time.monotonic() < deadline, f"{client}: {partition} does not read on at {at} of {ends_at[partition]}"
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
    say(f"{client}: {len(acknowledged[client])} records acknowledged, {len(found)} found, none lost, doubled or out of order")


say(f"seed {SEED}")
broker = Broker()
broker.start()
try:
    admin = AdminClient({**CONNECTS})
    for made in admin.create_topics([NewTopic(client, PARTITIONS, 1) for client in CLIENTS]).values():
        made.result(30)
    threads = [guarded(work) for work in (write_by_confluent, write_by_python, write_by_kcat, read_in_a_group, read_in_a_group, watch_commits)]
    done = misfortunes(broker)
    say(f"what happened: {done}")
    ends.set()
    for thread in threads:
        thread.join(SETTLED + 30)
        assert not thread.is_alive(), "a client hangs"
    assert not failures, failures[:5]
    for client in CLIENTS:
        check(client)
except BaseException:
    print("what the broker said last:", *open(SAID).readlines()[-20:], sep="\n", file=sys.stderr)
    raise
finally:
    broker.kill()
