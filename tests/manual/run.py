"""Runs each scenario in its own mount, network and process namespaces, then checks that no block was left out."""

import argparse
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import machine
import pages
from scenarios import SCENARIOS
from usage import PROGRAMS, Usage

# Blocks that no scenario runs: the page, words in the block, and the reason.
EXEMPT = [
    ("deploy", "docker build", "needs a container engine; the scenario `container` runs the image's commands"),
    ("backup", "strandline-backup.timer", "needs systemd's timers; tests/ops/backup_routine.rs runs their command"),
    ("embedding", "[dependencies]", "is no command, but a part of the reader's Cargo.toml"),
    ("embedding", "create_topic", "is a doctest of sweeper/ops/src/manual.rs"),
    ("embedding", "compare_and_set", "is a doctest of sweeper/ops/src/manual.rs"),
    ("embedding", "AtomicWrite", "is a doctest of sweeper/ops/src/manual.rs"),
    ("queues", "worker.try_recv", "is a doctest of sweeper/ops/src/manual.rs"),
    ("queues", "QueueConfig", "is a doctest of sweeper/ops/src/manual.rs"),
    ("queues", "update_policy", "is a doctest of sweeper/ops/src/manual.rs"),
    ("cluster", "tokio::main", "is a doctest of sweeper/cluster/src/lib.rs"),
    ("replication", "fn catch_up", "is a doctest of sweeper/ops/src/manual.rs"),
]
# Blocks of from-kafka.md that only `.ci/manual --full` runs, because Kafka and MirrorMaker are slow to start.
NEED_KAFKA = ["clusters=", ":9092 --describe", ":19092 --describe"]
# The shell is the namespace's init. It reaps daemons, and the kernel kills what is left when it exits.
ISOLATED = [
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--mount", "--net", "--uts", "--pid", "--mount-proc", "--kill-child"),
    *("bash", "-c", '"$@"; exit $?', machine.INIT),
]
INTERRUPTED = threading.Event()


def run_inside(scratch: Path, kafka: Path | None) -> None:
    with (scratch / "used").open("w") as used:
        machine.prepare(scratch, {"binaries": scratch.parent / "binaries"} | ({"kafka": kafka} if kafka else {}))
        terminal = machine.Terminal()
        SCENARIOS[scratch.name](terminal)
        used.writelines(f"{snippet}\n" for snippet in terminal.used)


def run_isolated(scratch: Path, verbose: bool) -> bool:
    if INTERRUPTED.is_set():
        return False
    scratch.mkdir()
    started = time.monotonic()
    command = [*ISOLATED, sys.executable, "-Bu", *sys.argv, "--inside", str(scratch)]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    passed = result.returncode == 0
    report = result.stdout if verbose or not passed else ""
    if not passed:
        report += "".join(f"{log.name}:\n{log.read_text()[-20000:]}\n" for log in scratch.glob("tmp/*.log"))
    print(f"{report}{scratch.name}: {'ok' if passed else 'FAILED'} ({time.monotonic() - started:.0f} s)", flush=True)
    return passed


def left_out(used: set[str], has_kafka: bool) -> list[str]:
    exempt = {pages.find(page, words): reason for page, words, reason in EXEMPT}
    if not has_kafka:
        exempt |= {pages.find("from-kafka", words): "runs only with --full" for words in NEED_KAFKA}
    for snippet, reason in exempt.items():
        print(f"{snippet.page}.md:{snippet.line} {reason}")
    blocks = [snippet for snippet in pages.SNIPPETS if snippet.language is not None]
    ran = sum(str(block) in used for block in blocks)
    print(f"ran {ran} of {len(blocks)} blocks, and {len(used) - ran} inline snippets")
    return [
        f"{block}: run this block in scenarios.py, or exempt it in run.py"
        for block in blocks
        if str(block) not in used and block not in exempt
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, required=True, help="directory with the CLI and the broker")
    parser.add_argument("--kafka", type=Path, help="directory with the jars of pom.xml")
    parser.add_argument("--verbose", action="store_true", help="print the commands of scenarios that pass too")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("scenarios", nargs="*", help=", ".join(SCENARIOS))
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(unknown)}")
    if options.inside:
        run_inside(options.inside, options.kafka)
        return

    # An exception could interrupt the cleanup.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: INTERRUPTED.set())
    with tempfile.TemporaryDirectory(prefix="strandline-manual-") as directory, ThreadPoolExecutor(4) as pool:
        scratch = Path(directory)
        # Copies, which every user may run and no concurrent build replaces.
        binaries = scratch / "binaries"
        binaries.mkdir()
        binaries.chmod(0o755)
        for program in PROGRAMS:
            shutil.copyfile(options.binaries / program, binaries / program).chmod(0o755)
        usage = Usage(binaries)
        problems = [
            f"{snippet}: the programs have no `{word}`"
            for snippet in pages.SNIPPETS
            if snippet.language is None and (word := usage.unknown(snippet.text))
        ]
        names = options.scenarios or list(SCENARIOS)
        passed = list(pool.map(lambda name: run_isolated(scratch / name, options.verbose), names))
        problems += [f"{name} failed" for name, ok in zip(names, passed, strict=True) if not ok]
        if all(passed) and not options.scenarios:
            used = {line for name in names for line in (scratch / name / "used").read_text().splitlines()}
            problems += left_out(used, bool(options.kafka))
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
