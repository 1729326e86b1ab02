"""Transcripts of a terminal in the documents: commands, each with what it prints.

A block that is marked as `console` has commands behind `$ `, and their further lines behind `> `.
In the output, `…` stands for any text. Which nodes do a request differs from run to run, so any
node may take the place of the printed one.
"""

import re
from pathlib import Path

import attrs

_BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_STEP = re.compile(r"^\$ (.*\n(?:>.*\n)*)((?:(?!\$ ).*\n)*)", re.MULTILINE)
_END = "<end of the command>"

_CLOCK = r'\{"n\d[~\d]*":\d+(,"n\d[~\d]*":\d+)*\}'
_VARYING = (
    r'"node":"n\d"',
    rf'"vector_clocks":\{{"n\d":{_CLOCK}(,"n\d":{_CLOCK})*\}}',
)


@attrs.frozen
class Step:
    """A command, and the output that the document shows."""

    command: str
    output: str

    def is_shown(self, printed: str) -> bool:
        """Return True if the document shows what the command has printed."""
        pattern, rest = "", self.output.strip()
        while rest:
            varying = next((each for each in _VARYING if re.match(each, rest)), None)
            pattern += varying or (".*" if rest[0] == "…" else re.escape(rest[0]))
            rest = re.sub(varying, "", rest, count=1) if varying else rest[1:]
        # `…` on a line of its own may stand for no line at all.
        pattern = pattern.replace("\\\n.*", ".*")
        return re.fullmatch(pattern, printed.replace("\r", "").strip(), re.DOTALL) is not None


def read_sections(page: Path) -> dict[str, list[Step]]:
    """Return the steps of a page by the heading of their section."""
    _, *parts = re.split(r"^## (.+)\n", page.read_text(), flags=re.MULTILINE)
    return {
        heading: [step for block in _BLOCK.findall(text) for step in read_steps(block)]
        for heading, text in zip(parts[::2], parts[1::2], strict=True)
    }


def read_steps(block: str) -> list[Step]:
    """Return the steps of one transcript."""
    return [Step(re.sub(r"\n> ?", "\n", typed), shown) for typed, shown in _STEP.findall(block)]


def make_script(steps: list[Step]) -> str:
    """Return a script for bash that ends at the first command that fails."""
    assert steps
    quiet = 'set -e -o pipefail\ncurl() { command curl --silent --show-error "$@"; }\n'
    return quiet + "".join(f"{step.command}echo '{_END}'\n" for step in steps)


def find_differences(steps: list[Step], printed: str) -> list[str]:
    """Return the commands whose output is not the one shown. `printed` is that of the script."""
    return [
        f"$ {step.command}{output}"
        for step, output in zip(steps, printed.split(f"{_END}\n")[:-1], strict=True)
        if not step.is_shown(output)
    ]
