"""A scenario's private machine, and the terminal of an ordinary user who may use sudo on it."""

import os
import re
import select
import shutil
import subprocess
import time
from pathlib import Path

import pages

INIT = "strandline-manual-init"
USER = "newcomer"
HOME = Path("/tmp/home")
DEADLINE_SECONDS = 90
# The files of a clone that the pages and the scenarios read.
CLONE = [
    "bench/broker/Cargo.toml",
    "bench/broker/strandline-broker.service",
    "sweeper/ops/Cargo.toml",
    "sweeper/replicated_broker/Cargo.toml",
    "sweeper/ops/packaging",
    "sweeper/ops/assets/alerts.yml",
    "tests/golden/store-2-closed.tar.gz",
]
# Covers every directory that a page writes to. /tmp comes last, because it holds the others.
SETUP = f"""
    ip link set lo up
    hostname localhost
    mkdir layers
    mount -t tmpfs none layers
    mkdir layers/upper layers/work
    mount -t overlay -o lowerdir=/etc,upperdir=layers/upper,workdir=layers/work none /etc
    chmod 1777 tmp
    for path in run usr/local/bin var/lib var/log mnt srv tmp; do
        mkdir -p $path
        mount --no-mtab --no-canonicalize --rbind $path /$path
    done
    rm -rf /etc/strandline /etc/systemd/system/strandline* /etc/prometheus /etc/hosts
    sed -i -E '/^(strandline|prometheus|{USER}):/d' /etc/passwd /etc/shadow /etc/group /etc/gshadow
    echo '127.0.0.1 localhost broker.example' >/etc/hosts
    useradd --no-create-home --home-dir {HOME} {USER}
    chown -R {USER} {HOME}
    chmod 700 {HOME}
    printf '%s\\n' 'Defaults secure_path=/usr/local/bin:/usr/sbin:/usr/bin, !pam_session' \\
        '{USER} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
"""


def prepare(scratch: Path, shared: dict[str, Path]) -> None:
    """Sets up the new namespaces. Each of `shared` appears read-only at /run/NAME."""
    assert INIT in Path("/proc/1/cmdline").read_text(), "run.py must create the namespaces first"
    os.umask(0o022)
    home = scratch / HOME.relative_to("/")
    home.mkdir(parents=True)
    subprocess.run(["cp", "-r", "--parents", *CLONE, home], cwd=pages.REPOSITORY, check=True)
    tools = shutil.copytree(Path(__file__).with_name("stand-ins"), scratch / "usr/local/bin")
    for name in ("minio", "java", "kcat", "promtool"):
        if found := shutil.which(name):
            source = Path(found).resolve()
            if source.parent == Path("/usr/local/bin"):
                shutil.copy(source, tools / name)
            else:
                (tools / name).symlink_to(source)
    for name, path in shared.items():
        subprocess.run(["mount", "--mkdir", "--bind", "-o", "ro", path, scratch / "run" / name], check=True)
    subprocess.run(["sh", "-ec", SETUP], cwd=scratch, check=True)
    os.chdir(HOME)


class Terminal:
    """One shell, which keeps its variables and jobs between commands. It inherits no environment."""

    def __init__(self) -> None:
        self.page = ""
        self.used: set[pages.Snippet] = set()
        self._shell = subprocess.Popen(
            ["setpriv", "--reuid", USER, "--regid", USER, "--init-groups", "bash", "--norc"],
            env={"HOME": str(HOME), "PATH": f"{HOME}/.cargo/bin:/usr/local/bin:/usr/bin", "LANG": "C.UTF-8"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self.run("shopt -s expand_aliases; set -o pipefail")

    def attempt(self, script: str) -> tuple[list[int], str]:
        """Returns the exit codes of the commands that failed, and the output."""
        assert self._shell.stdin and self._shell.stdout
        # The trap misses a failure before `&&`, so the last status counts too.
        Path("/tmp/script").write_text(
            f"failed=; trap 'failed+=\" $?\"' ERR\n{script}\n"
            "status=$?; trap - ERR; [ $status = 0 ] || failed=${failed:-$status}\n"
        )
        output = HOME / ".output"
        output.unlink(missing_ok=True)  # A background job may still write to it.
        self._shell.stdin.write(f'source /tmp/script </dev/null &>{output}; echo "$failed" $?\n'.encode())
        ready, _, _ = select.select([self._shell.stdout], [], [], DEADLINE_SECONDS)
        codes = self._shell.stdout.readline() if ready else b""
        text = output.read_text(errors="replace").strip()
        assert codes, f"this did not finish:\n{script}\n{text}"
        return [int(code) for code in codes.split() if code != b"0"], text

    def run(self, script: str, *failures: int) -> str:
        """Returns the output. The commands that fail must exit with exactly `failures`."""
        codes, output = self.attempt(script)
        print(f"$ {script.strip()}\n{output[:3000]}".strip())
        assert codes == list(failures), f"commands failed with {codes}, but {list(failures)} was expected"
        return output

    def until(self, script: str, seconds: int = DEADLINE_SECONDS) -> None:
        """Repeats `script` until it succeeds."""
        deadline = time.monotonic() + seconds
        while self.attempt(script)[0]:
            if time.monotonic() > deadline:
                self.run(script)
                return
            time.sleep(0.1)

    def text(self, words: str, *, inline: bool = False, fill: dict[str, str] | None = None) -> str:
        """Returns the current page's snippet that contains `words`, with its placeholders filled, and marks it used."""
        snippet = pages.find(self.page, words, inline=inline)
        self.used.add(snippet)
        text = snippet.text.strip()
        for placeholder, value in (fill or {}).items():
            text, count = re.subn(rf"\b{re.escape(placeholder)}\b", value, text)
            assert count, f"{snippet} lacks {placeholder}"
        return text

    def block(self, words: str, *failures: int, **fill: str) -> str:
        return self.run(self.text(words, fill=fill), *failures)

    def inline(self, words: str, *failures: int, **fill: str) -> str:
        return self.run(self.text(words, inline=True, fill=fill), *failures)

    def confirmed(self, words: str, **fill: str) -> str:
        """Runs an inline command that would ask for confirmation on a terminal."""
        return self.run(self.text(words, inline=True, fill=fill) + " --yes")

    def serve(self, script: str) -> None:
        """Runs a script whose last command stays in the foreground, as if in another terminal."""
        self.run(f"{script} &>>/tmp/foreground.log &")

    def stop_serving(self) -> None:
        self.run("kill $!; wait $!")
