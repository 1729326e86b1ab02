"""The output of a benchmark: progress on stderr, results on stdout and in a Markdown page."""

import argparse
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any


class SetOptions(argparse.Action):
    """Gives other options the values in `const`."""

    def __call__(self, _parser: object, options: argparse.Namespace, *_: Any, **__: Any) -> None:
        vars(options).update(self.const)


def add_quick(parser: argparse.ArgumentParser, **values: object) -> None:
    """Add `--quick`, which stands for these options. It shows only that a benchmark works."""
    listed = ", ".join(f"{name}={value}" for name, value in values.items())
    parser.add_argument(
        "--quick", action=SetOptions, nargs=0, const=values, help=f"a short trial: {listed}"
    )


def make_parser(docstring: str | None) -> argparse.ArgumentParser:
    """Return a parser that has `--page`, and whose help is the docstring of the benchmark."""
    parser = argparse.ArgumentParser(
        description=docstring, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--page", type=Path, help="also put the result into this Markdown page")
    return parser


def say(text: str) -> None:
    """Print progress to stderr, because the result goes to stdout."""
    print(text, file=sys.stderr, flush=True)


def verdict(is_met: bool) -> str:
    """Return the word that follows a target. A benchmark passes it to `say`, not `publish`."""
    return "ok" if is_met else "MISSED"


def format_range(figures: Sequence[float], decimals: int | None = None) -> str:
    """Return the median of the rounds, with the lowest and the highest figure in parentheses."""
    middle = median(figures)
    if decimals is None:
        decimals = 2 if middle < 1 else 1 if middle < 20 else 0
    extremes = (f"{figure:.{decimals}f}" for figure in (min(figures), max(figures)))
    return "{:.{}f} ({}\N{EN DASH}{})".format(middle, decimals, *extremes)


def format_table(head: Sequence[str], rows: Iterable[Sequence[object]], labels: int = 1) -> str:
    """Return a Markdown table. The first `labels` columns have text, and the others figures."""
    rule = ["---"] * labels + ["---:"] * (len(head) - labels)
    return "\n".join(f"| {' | '.join(map(str, row))} |" for row in (head, rule, *rows))


def publish(text: str, page: Path | None, section: str) -> None:
    """Print `text`. If there is a `page`, also put the text into its `section`, or at its end.

    A section lies between the comments `<!-- SECTION: begin -->` and `<!-- SECTION: end -->`.
    """
    print(text)
    if page is None:
        return
    begin, end = f"<!-- {section}: begin -->", f"<!-- {section}: end -->"
    before, opened, rest = page.read_text().partition(begin)
    _, closed, after = rest.partition(end)
    if opened and not closed:
        raise SystemExit(f"{page} has {begin}, but no {end}.")
    page.write_text(f"{before}{begin}\n{text.strip()}\n{end}{after or chr(10)}")
