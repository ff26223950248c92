"""Extracts the code of the guides and runbooks."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
CODE = re.compile(
    r"^ *(?P<fence>```+|~~~+)(?P<language>[^\n]*)\n(?P<block>.*?)^ *(?P=fence)$|`(?P<span>[^`]+)`",
    re.MULTILINE | re.DOTALL,
)


@dataclass(frozen=True)
class Snippet:
    """A fenced block, or inline code, whose language is None."""

    page: str
    line: int
    language: str | None
    text: str

    def __str__(self) -> str:
        return f"{self.page}.md:{self.line}: {self.text.splitlines()[0]}"


def parse(page: str, text: str) -> list[Snippet]:
    snippets = []
    for match in CODE.finditer(text):
        code = " ".join(match["span"].split()) if match["span"] else textwrap.dedent(match["block"])
        snippets.append(Snippet(page, text.count("\n", 0, match.start()) + 1, match["language"], code))
    return snippets


SNIPPETS = [
    snippet
    for directory in ("guides", "operations")
    for path in sorted((REPOSITORY / "docs" / directory).rglob("*.md"))
    for snippet in parse(path.stem, path.read_text())
]


def find(page: str, words: str, *, inline: bool = False) -> Snippet:
    """Returns the page's only block, or only inline code, that contains `words`. An exact match wins."""
    found = {s.text: s for s in SNIPPETS if s.page == page and (s.language is None) == inline and words in s.text}
    if words in found:
        return found[words]
    assert len(found) == 1, f"{page}.md has {len(found)} snippets with {words!r}: {list(found)}"
    return found.popitem()[1]
