"""Brings the machine into the states that the documentation pages assume."""

import os
from pathlib import Path

from machine import Terminal

DRIVE = Path("/var/lib/strandline-broker")
ROOT = DRIVE / "store"
SETTINGS = Path("/etc/strandline/strandline.toml")
KCAT = "kcat -b 127.0.0.1"
HEALTHY = "curl -sf http://127.0.0.1:9470/health"


def installed(sh: Terminal, page: str) -> None:
    """Installs the programs as deploy.md says, then makes `page` the current page."""
    sh.page = "deploy"
    sh.block("cargo install")
    sh.page = page


def deployed(sh: Terminal, page: str) -> None:
    """Starts the broker's unit on a small drive as deploy.md says, then selects `page`. $TOKEN is an admin token."""
    installed(sh, "deploy")
    sh.run(f"truncate -s 512M drive; sudo mkfs.ext4 -q -b 4096 -m 0 drive; sudo mount --mkdir -o loop drive {DRIVE}")
    token = sh.block("useradd").partition("(shown only once):")[2].split()[0]
    sh.run(f"TOKEN={token}")
    sh.block("alias")
    sh.block("KCAT_CONFIG")
    await_broker(sh)
    sh.page = page


def encrypted(sh: Terminal, page: str) -> None:
    deployed(sh, "encryption")
    sh.block("key generate")
    SETTINGS.write_text(sh.text("[encryption]"))
    sh.inline("systemctl restart")
    await_broker(sh)
    sh.page = page


def await_broker(sh: Terminal, port: int = 9092) -> None:
    sh.until(f": </dev/tcp/127.0.0.1/{port} && {KCAT}:{port} -L")


def stop(sh: Terminal) -> None:
    sh.run("sudo systemctl stop strandline-broker")


def restart(sh: Terminal) -> None:
    sh.run("sudo systemctl restart strandline-broker")
    await_broker(sh)


def produce(sh: Terminal, topic: str, numbers: range) -> None:
    """Writes keyed records, which spread over the partitions."""
    sh.run(f"seq {numbers[0]} {numbers[-1]} | sed 's/.*/&:record-&/' | {KCAT} -P -t {topic} -K:")


def consume(topic: str, port: int = 9092) -> str:
    return f"{KCAT}:{port} -C -t {topic} -e -q -X fetch.wait.max.ms=10"


def assert_records(sh: Terminal, topic: str, *spans: range, port: int = 9092) -> None:
    await_broker(sh, port)
    sh.run(f"{consume(topic, port)} >consumed")
    found = sorted(Path("consumed").read_text().split())
    expected = sorted(f"record-{number}" for span in spans for number in span)
    assert found == expected, f"{topic} has {len(found)} records that differ from the {len(expected)} expected"


def commit(sh: Terminal, group: str, topic: str) -> None:
    """Commits the end of partition 0."""
    sh.run(f"{consume(topic)} -p 0 -o stored -X group.id={group} -X auto.offset.reset=earliest >/dev/null")


def back_up(sh: Terminal) -> str:
    """Returns the new backup's name."""
    page = sh.page
    sh.page = "backup"
    sh.block("strandline backup")
    sh.page = page
    return max(Path("/mnt/backup").glob("*Z")).name


def corrupt(path: Path, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(file.read().index(content))
        file.write(b"?")
        file.flush()
        os.fsync(file.fileno())


def start_kafka(sh: Terminal) -> None:
    """Starts Apache Kafka on port 9092. Maven has its jars but not its scripts, so this writes those."""
    java = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx1G -cp '/run/kafka/*'"
    for name, main in {
        "connect-mirror-maker.sh": "connect.mirror.MirrorMaker",
        "kafka-consumer-groups.sh": "tools.consumer.group.ConsumerGroupCommand",
    }.items():
        script = Path("/usr/local/bin", name)
        script.write_text(f'#!/bin/sh\nexec {java} org.apache.kafka.{main} "$@"\n')
        script.chmod(0o755)
    Path("kafka.properties").write_text("""
        node.id=1
        process.roles=broker,controller
        controller.listener.names=CONTROLLER
        controller.quorum.voters=1@127.0.0.1:9093
        listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093
        log.dirs=kafka
        offsets.topic.replication.factor=1
        offsets.topic.num.partitions=1
    """)
    sh.run(f"{java} kafka.tools.StorageTool format --config kafka.properties --cluster-id a2Fma2EtY29tcGFyaXNvbg")
    sh.serve(f"{java} kafka.Kafka kafka.properties")
    await_broker(sh)
