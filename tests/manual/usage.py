"""Checks inline code against the subcommands and flags in the programs' help."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

PROGRAMS = ("strandline", "strandline-broker", "replicated_broker")


@dataclass
class Command:
    takes_value: dict[str, bool]
    subcommands: dict[str, Command]

    @staticmethod
    def read(*words: str | Path) -> Command:
        text = subprocess.check_output([*words, "-h"], text=True)
        flags = re.findall(r"^ +(?:-\w, )?(--[\w-]+)( <)?(?:.*\[alias: (--[\w-]+))?", text, re.MULTILINE)
        listing = text.partition("Commands:\n")[2].partition("\n\n")[0]
        names = re.findall(r"^  ([\w-]+)", listing, re.MULTILINE)
        return Command(
            {name: bool(value) for flag, value, alias in flags for name in (flag, alias) if name},
            {name: Command.read(*words, name) for name in names if name != "help"},
        )

    def has_anywhere(self, flag: str) -> bool:
        return flag in self.takes_value or any(command.has_anywhere(flag) for command in self.subcommands.values())

    def unknown(self, words: list[str]) -> str | None:
        """Returns the first word that is neither a flag, a subcommand nor an argument."""
        if not words:
            return None
        first, *rest = words
        if first.startswith("--"):
            flag, equals, _ = first.partition("=")
            if flag not in self.takes_value:
                return flag
            return self.unknown(rest[1:] if self.takes_value[flag] and not equals else rest)
        if not self.subcommands:
            return self.unknown(rest)
        return self.subcommands[first].unknown(rest) if first in self.subcommands else first


class Usage:
    def __init__(self, binaries: Path) -> None:
        self.programs = Command({}, {name: Command.read(binaries / name) for name in PROGRAMS})
        # Negative controls, in case the help's layout changes.
        for code in ("strandline nope", "sudo strandline --root D ls --nope", "policy nope", "--nope"):
            assert self.unknown(code), f"{code!r} was accepted"

    def unknown(self, code: str) -> str | None:
        """Checks a whole command, one without the program's name, or a lone flag. Other code passes."""
        words = re.sub(r"^(sudo (-u \S+ )?|docker exec \S+ )| [|>&].*", "", code).split()
        if words[0].startswith("--"):
            return None if self.programs.has_anywhere(words[0]) else words[0]
        for command in (self.programs, self.programs.subcommands["strandline"]):
            if words[0] in command.subcommands:
                return command.unknown(words)
        return None
