"""Follows each page as its reader would, and checks the outcome.

`sh.block(WORDS)` and `sh.inline(WORDS)` run the current page's snippet that contains WORDS. Numbers after WORDS are
the exit codes of commands that should fail, and keywords fill placeholders. `sh.run` is for the test's own commands.
"""

import json
import re
import shlex
import shutil
from collections.abc import Callable
from pathlib import Path

import pages
from fixtures import (
    DRIVE,
    HEALTHY,
    KCAT,
    ROOT,
    SETTINGS,
    assert_records,
    await_broker,
    back_up,
    commit,
    consume,
    corrupt,
    deployed,
    encrypted,
    installed,
    produce,
    restart,
    start_kafka,
    stop,
)
from machine import Terminal

SCENARIOS: dict[str, Callable[[Terminal], None]] = {}


def scenario(function: Callable[[Terminal], None]) -> None:
    SCENARIOS[function.__name__] = function


@scenario
def quick_start(sh: Terminal) -> None:
    sh.page = "quick-start"
    sh.serve(sh.text("cargo install"))
    await_broker(sh)
    assert "121" in sh.block("seq 1000")
    assert sh.block("define short").endswith("\n0")
    output = sh.block("define table")
    assert output.startswith("a=1\nb=1\nb=NULL\na=2\n") and output.endswith("\na=2")
    sh.stop_serving()
    sh.inline("rm -r")


@scenario
def from_kafka(sh: Terminal) -> None:
    installed(sh, "from-kafka")
    sh.serve(sh.text("--no-auto-create"))
    await_broker(sh, 19092)
    sh.run("strandline --root store config show | grep 'retention.rules.*kafka'")
    if not Path("/run/kafka").exists():
        return
    start_kafka(sh)
    produce(sh, "orders", range(100))
    commit(sh, "billing", "orders")
    Path("mirror.properties").write_text(sh.text("clusters="))
    sh.serve(sh.text("connect-mirror-maker.sh", inline=True))
    for port in (9092, 19092):
        sh.until(sh.text(f":{port} --describe") + " | grep -E 'billing +orders +0 +100 +100 +0'", seconds=300)
    assert_records(sh, "orders", range(100), port=19092)


@scenario
def tiered_storage(sh: Terminal) -> None:
    installed(sh, "tiered-storage")
    sh.block("minio server")
    sh.block("cat > tiered.toml")
    await_broker(sh)
    sh.block("topic create")
    sh.page = "backup"
    sh.inline("restore URL --to DIR", URL="s3://archive/broker-1", DIR="read-only")
    sh.page = "tiered-storage"
    sh.block("--take-over")
    await_broker(sh)
    assert "same" in sh.block("cmp - records").splitlines()


@scenario
def bucket_outage(sh: Terminal) -> None:
    encrypted(sh, "tiered-storage")
    Path("s3").write_text("AWS_ACCESS_KEY_ID=dummykey\nAWS_SECRET_ACCESS_KEY=dummysecret\n")
    sh.run("sudo install -m 400 -o strandline s3 /etc/strandline/")
    with SETTINGS.open("a") as settings:
        settings.write("""
            [remote]
            url = "s3://archive/broker-1"
            endpoint = "http://127.0.0.1:9000"
            credentials_file = "/etc/strandline/s3"
        """)
    restart(sh)
    produce(sh, "clicks", range(100))
    sh.inline("seal TOPIC", TOPIC="clicks")
    sh.run(HEALTHY)
    assert "127.0.0.1:9000" in sh.inline("strandline doctor", 1)
    assert "no upload backlog" not in sh.inline("strandline ls")
    sh.block("minio server")
    sh.until("strandline ls | grep 'no upload backlog'")

    sh.page = "repair"
    stop(sh)
    topic_key(sh, "clicks").unlink()
    sh.inline("strandline repair --apply")
    sh.inline("strandline verify")
    restart(sh)
    assert_records(sh, "clicks", range(100))


@scenario
def kafka_broker(sh: Terminal) -> None:
    installed(sh, "kafka-broker")
    sh.serve(sh.text("--http-listen"))
    await_broker(sh)
    produce(sh, "clicks", range(10))
    sh.stop_serving()
    sh.serve(sh.text("--certificate"))
    sh.until(sh.text("SASL_SSL") + " | grep clicks")


@scenario
def retention(sh: Terminal) -> None:
    deployed(sh, "retention")
    produce(sh, "clicks", range(100))
    sh.block("define hour")
    sh.run("strandline policy get clicks | grep 'retention.max_age_ms.*(policy)'")
    sh.inline("policy global --set")
    sh.inline("seal TOPIC", TOPIC="clicks")
    assert "clicks-r0-s0" in sh.inline("explain TOPIC", TOPIC="clicks")
    sh.block("policy unbind")
    assert "hour" not in sh.run("strandline policy list")
    sh.inline("define NAME", NAME="day", DURATION="1d")
    sh.inline("orphans list")
    assert_records(sh, "clicks", range(100))
    sh.inline("trim TOPIC", TOPIC="clicks", N="0", OFFSET="40")
    assert_records(sh, "clicks", range(40, 100))


@scenario
def queues(sh: Terminal) -> None:
    deployed(sh, "queues")
    sh.block("define bounded")
    assert sh.run(consume("jobs")).split() == ["easy", "flaky", "poison"]
    sh.run("strandline group reset workers --topic jobs --to 3 --yes")
    sh.until(f"strandline sweep --once && {KCAT} -Q -t jobs:0:-2 | grep 'offset 3$'")


@scenario
def compaction(sh: Terminal) -> None:
    deployed(sh, "compaction")
    produce(sh, "orders", range(100))
    produce(sh, "orders", range(100))
    sh.run("strandline seal orders")
    sh.block("define table")
    sh.inline("compact --once")
    assert_records(sh, "orders", range(100))


@scenario
def encryption(sh: Terminal) -> None:
    encrypted(sh, "encryption")
    produce(sh, "clicks", range(100))
    sh.block("key rotate")
    stop(sh)
    sh.run(f"sudo grep -r record-50 {ROOT}", 1)
    sh.block("key rotate")
    sh.inline("--no-generate")
    key_file = Path("/etc/strandline/keys/master.key")
    keys = re.findall(r"^[0-9a-f]{64}", key_file.read_text(), re.MULTILINE)
    assert len(keys) == 3
    key_file.write_text(keys[0])
    restart(sh)
    assert_records(sh, "clicks", range(100))
    key = topic_key(sh, "clicks")
    sh.confirmed("topic delete", TOPIC="clicks")
    assert not key.exists()


def topic_key(sh: Terminal, topic: str) -> Path:
    return Path(sh.run(f"sudo grep -rl {topic} {ROOT}/strandline.keys"))


@scenario
def backup(sh: Terminal) -> None:
    deployed(sh, "backup")
    sh.run("strandline topic create clicks --partitions 3")
    produce(sh, "clicks", range(100))
    back_up(sh)
    produce(sh, "clicks", range(100, 200))
    for words in ("snapshot take", 'NAME" verify', 'rm -r "$STRANDLINE_ROOT/snapshots'):
        sh.inline(words, NAME="monday")
    latest = back_up(sh)
    produce(sh, "clicks", range(200, 300))

    assert latest in sh.block("systemctl stop")
    # Every restored record is past this limit.
    SETTINGS.write_text('retention.max_age_ms = 1\nretention.interval = "1s"\n')
    assert "200 offsets" in sh.block("strandline restore", **{"20260131T020000Z": latest})
    sh.inline("systemctl start")
    sh.inline("ROOT.old")
    await_broker(sh)
    sh.run("strandline sweep --once")
    assert_records(sh, "clicks", range(200))
    sh.inline("policy delete")
    sh.until(f"{consume('clicks')} | wc -l | grep -x 0")


@scenario
def full_disk(sh: Terminal) -> None:
    deployed(sh, "repair")
    produce(sh, "orders", range(100))
    sh.run(f"for _ in 1 2 3; do seq -f %0999.0f 10000 | {KCAT} -P -t clicks; strandline seal clicks; done")
    sh.run("strandline snapshot take monday")
    # Thresholds that deleting 30 MB can pass.
    SETTINGS.write_text('free_soft_bytes = "8MiB"\nfree_hard_bytes = "4MiB"\n')
    restart(sh)
    health = sh.text("curl -i", inline=True)
    sh.until(f"! sudo fallocate -l 1G {DRIVE}/filler; {health} | grep disk_full")

    assert "clicks" in sh.block("df -h")
    assert "monday" in sh.inline("snapshot list")
    sh.inline("snapshots/NAME", NAME="monday")
    sh.inline("orphans list")
    sh.inline("explain TOPIC", TOPIC="clicks")
    sh.inline("trim clicks", OFFSET="10")
    sh.block("define smaller", **{"10GiB": "1MiB"})
    sh.until(f"{health} | grep '200 OK'")
    produce(sh, "orders", range(100, 200))
    assert_records(sh, "orders", range(200))


@scenario
def corrupt_segment(sh: Terminal) -> None:
    deployed(sh, "repair")
    for batch in (range(50), range(50, 51), range(51, 100)):
        produce(sh, "clicks", batch)
    latest = back_up(sh)
    stop(sh)
    corrupt(ROOT / "clicks-r0-s0/data.0", b"record-50")
    restart(sh)
    sh.block("repair --plan", 1, 1)
    assert_records(sh, "clicks", range(50), range(51, 100))
    assert "record-50" in sh.inline("dump TOPIC", NAME=latest, TOPIC="clicks", N="0", OFFSET="50")
    sh.inline("aside/SEGMENT", SEGMENT=sh.inline("sudo ls "))


@scenario
def lost_keys(sh: Terminal) -> None:
    encrypted(sh, "repair")
    produce(sh, "clicks", range(100))
    commit(sh, "billing", "clicks")
    latest = back_up(sh)
    stop(sh)
    topic_key(sh, "clicks").unlink()
    restart(sh)
    assert "clicks" in sh.inline("strandline verify", 1)
    key = Path(sh.inline("grep -rlF", TOPIC="clicks", NAME=latest))
    sh.block("cp -p", NAME=latest, NUMBER=key.name)
    assert_records(sh, "clicks", range(100))

    stop(sh)
    topic_key(sh, "__consumer_offsets").unlink()
    restart(sh)
    sh.confirmed("topic delete __consumer_offsets")
    commit(sh, "audit", "clicks")
    groups = sh.run("strandline group list")
    assert "audit" in groups and "billing" not in groups


@scenario
def lost_and_found(sh: Terminal) -> None:
    deployed(sh, "repair")
    produce(sh, "clicks", range(100))
    stop(sh)
    for entry in list(ROOT.iterdir()):
        entry.rename(DRIVE / "lost+found" / f"#{entry.stat().st_ino}")
    sh.block("reattach")
    restart(sh)
    assert_records(sh, "clicks", range(100))


@scenario
def diagnosis(sh: Terminal) -> None:
    deployed(sh, "repair")
    # The doctor's warnings, and so its exit code, depend on the host.
    assert "ext4" in sh.run(sh.text("strandline doctor", inline=True) + " || [ $? = 1 ]")
    sh.inline("sweep --once")
    assert "retention" in sh.block("Authorization")
    assert Path("/run/strandline-broker.pid").read_text().strip() in sh.inline("lslocks").split()


@scenario
def monitor(sh: Terminal) -> None:
    deployed(sh, "monitor")
    produce(sh, "clicks", range(100))
    commit(sh, "billing", "clicks")
    produce(sh, "clicks", range(100, 142))
    assert "200 OK" in sh.inline("curl -i")
    assert "42" in sh.inline("strandline group list").split()
    assert "42" in sh.inline("list GROUP", GROUP="billing").split()
    sh.inline("strandline audit")
    sh.inline("topic set")
    sh.inline("debug-bundle")

    sh.run("sudo useradd --system prometheus; sudo mkdir /etc/prometheus")
    sh.block("--new-token")
    config = sh.text("scrape_configs")
    Path("/etc/prometheus/prometheus.yml").write_text(config)
    sh.inline("promtool check")
    [token_file] = re.findall(r"credentials_file: (\S+)", config)
    [target] = re.findall(r'targets: \["(.*)"\]', config)
    scrape = f'curl -sf -H "Authorization: Bearer $(sudo -u prometheus cat {token_file})" http://{target}/metrics'
    sh.until(f"{scrape} | grep '^strandline_consumer_lag.*billing.* 42$'")

    alerts = set(re.findall(r"alert: (\w+)", Path("/etc/prometheus/strandline-alerts.yml").read_text()))
    listed = {s.text for s in pages.SNIPPETS if s.page == "monitor" and re.fullmatch(r"Strandline\w+", s.text)}
    assert alerts == listed, f"alerts.yml and the table of runbooks differ in {alerts ^ listed}"


@scenario
def tune(sh: Terminal) -> None:
    deployed(sh, "tune")
    SETTINGS.write_text("shard = 2\n")
    sh.block("config check", 2)
    sh.run(HEALTHY)
    SETTINGS.write_text("shards = 2\n")
    sh.block("config check")
    await_broker(sh)
    show = sh.text("config show", inline=True)
    sh.run(f"{show} | grep -E '^shards\\W+2'")
    SETTINGS.write_text('shards = 2\nretention.interval = "7m"\n')
    sh.inline("systemctl reload")
    sh.until(f"{show} | grep 'retention.interval.*7m'")


@scenario
def upgrade(sh: Terminal) -> None:
    deployed(sh, "upgrade")
    stop(sh)
    shutil.rmtree(ROOT)
    ROOT.mkdir()
    sh.run(f"sudo tar xf tests/golden/store-2-closed.tar.gz -C {ROOT}; sudo chown -R strandline: {ROOT}")
    sh.inline("systemctl restart")
    await_broker(sh)
    sh.run("strandline policy define new --set retention.rules=kafka")  # Format 2 lacks this field.
    sh.inline("strandline upgrade")
    sh.run("strandline verify")


@scenario
def standalone_unit(sh: Terminal) -> None:
    installed(sh, "deploy")
    sh.block("useradd", **{"bench/broker": "sweeper/ops/packaging", "strandline-broker": "strandline"})
    sh.block("alias", **{"strandline-broker": "strandline"})
    sh.run("sudo systemctl stop strandline; strandline sweep --once")


@scenario
def container(sh: Terminal) -> None:
    installed(sh, "deploy")
    Path("default.json").write_text('{"syscalls": [{"names": ["read"], "action": "SCMP_ACT_ALLOW"}]}')
    sh.block("default.json")
    assert sh.run("jq -r '.syscalls[].names[0]' profile.json").split() == ["read", "io_uring_setup"]
    image = Path("sweeper/ops/packaging/Containerfile").read_text().rpartition("\nFROM ")[2]
    assert "ca-certificates" in image and "/out/bin/strandline-broker" in image
    [uid] = re.findall(r"--uid (\d+)", image)
    [command] = re.findall(r"\nCMD (.*)", image)
    inside = f"sudo setpriv --reuid {uid} --regid {uid} --clear-groups env STRANDLINE_ROOT=/srv/strandline"
    sh.serve(f"{inside} {shlex.join(json.loads(command))}")
    sh.until(HEALTHY)
    # sudo does not relay a signal from its own process group.
    sh.run("setsid kill $!; wait $!")
    sh.serve(f"{inside} {sh.text('--insecure', inline=True, fill={'store': 'srv/strandline'})}")
    await_broker(sh)
    produce(sh, "clicks", range(10))
    assert "clicks" in sh.run(f"{inside} strandline ls")


@scenario
def cluster(sh: Terminal) -> None:
    installed(sh, "replicated-broker")
    sh.block("cargo install")
    assert "0 first\n1 second" in sh.block("$client create")
    sh.run("$client create orders --group billing --placement shop && $client produce orders kept")
    sh.page = "cluster"
    assert '"health": "whole"' in sh.block("$client status  ")
    sh.block("topic set-partitions")
    sh.block("can-stop a")
    sh.block("add-member d")
    sh.block("remove-member a")
    sh.run("wait %1")
    sh.run("sudo install -d -o $(id -un) /mnt/backup")
    sh.block("backup /mnt/backup", a="b")
    sh.run("kill $(jobs -p); wait; rm -r b c d; mkdir b")
    sh.inline("strandline restore", BACKUP="/mnt/backup/*Z", a="b")
    sh.run("members=${members#*,},d=127.0.0.1:7004")
    for name in "bcd":
        sh.serve(f"replicated_broker serve --name {name} --directory {name} --certificates tls --members $members")
    assert "continues from the copy of member b" in sh.block("accept-loss --yes", 1)
    assert sh.run("$client read orders") == "0 kept"


@scenario
def negative_controls(sh: Terminal) -> None:
    sh.run("false\ntrue", 1)
    sh.run("false | true\ntrue", 1)
    sh.run("false && true", 1)
    sh.run("if", 2)
    assert pages.parse("page", "1. Run:\n\n   ```\n   ls\n   ```\n") == [pages.Snippet("page", 3, "", "ls\n")]
