"""Erasure coding options and output shared by several subcommands."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import click
from msgspec import UNSET

from dynamo import api
from dynamo.api.erasure_coding import Code, CodeChange, CodedVersion, FragmentJson
from dynamo.cli.support.terminal import print_table, print_text
from dynamo.client.calls import Answer
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import format_count, render_duration, render_names, render_size
lazy from dynamo.cli.support.option_types import QuantityType
lazy from dynamo.text.quantities import read_duration

ROWS_MAX = 10
"""The number of buckets listed without `--all`."""

_STATE_LABELS = {
    "there": "has it",
    "damaged": "damaged",
    "missing": "missing",
    "away": "down",
    "moving": "moving",
}


def _parse_scheme(text: str) -> str:
    if not re.fullmatch(r"[0-9]+\+[0-9]+", code := "".join(text.split())):
        raise ValueError("is not an erasure coding scheme; write it like 4+2")
    return code


def _parse_age(text: str) -> int:
    return 0 if text == "0" else round(read_duration(text))


def with_code_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the erasure coding options to a subcommand."""
    for option in (
        click.option(
            "--force",
            is_flag=True,
            help="Accept a scheme that is less fault-tolerant than replication, or may fill a "
            "disk.",
        ),
        click.option(
            "--code-after",
            type=QuantityType("time", _parse_age),
            metavar="TIME",
            help="Erasure-code files at this age (default: 1h).",
        ),
        click.option(
            "--code",
            type=QuantityType("code", _parse_scheme, "off"),
            metavar="K+M",
            help="Erasure-code files above 1 MiB into K+M fragments, of which any M may be "
            "lost, such as 4+2. `off` restores replication.",
        ),
    ):
        command = option(command)
    return command


def pop_code_options(options: dict[str, Any]) -> CodeChange | None:
    """Remove the erasure coding options from `options`, and return them as a request body."""
    code, after_s, force = (options.pop(name) for name in ("code", "code_after", "force"))
    if force and code is None:
        raise click.UsageError("--force only goes with --code.")
    if code is None and after_s is None:
        return None
    return CodeChange(code or UNSET, UNSET if after_s is None else after_s, force)


def set_code(
    client: NodeClient, name: str, change: CodeChange, error_prefix: str = ""
) -> Answer[Code]:
    """Set the scheme of a bucket. `error_prefix` names any earlier changes."""
    try:
        return client.call(api.erasure_coding.set_code(name, change))
    except Failure as failure:
        reason = failure.message.replace("ask again with force", "add --force")
        message = f"{error_prefix} {reason}".strip()
        raise Failure(message, failure.exit_code, failure.code, document=failure.document) from None


def fetch_codes(client: NodeClient, *, with_savings: bool = False) -> list[Code]:
    """Fetch the buckets that use or have used erasure coding."""
    headers = {} if with_savings else {"Prefer": "return=minimal"}
    return list(client.call(api.erasure_coding.list_codes(), headers=headers).value.buckets)


def format_code(code: Code) -> str:
    """Format the configured scheme, and the effective one if it differs."""
    configured_code = str(code.code)
    effective_code = code.in_use
    return (
        configured_code
        if configured_code == effective_code
        else f"{configured_code}, for now {effective_code}"
    )


def describe_coding_status(code: Code) -> Iterator[str]:
    """Yield sentences on the effect and progress of a bucket's erasure coding."""
    yield code.says
    if code.in_use != "off":
        age_clause = (
            f"when they are {render_duration(code.after_s)} old" if code.after_s else "immediately"
        )
        yield f"Files above 1 MiB are erasure-coded {age_clause}."
    elif code.checking:
        yield "Erasure-coded files are being converted to replicas. `dynamo wait` waits for that."
    if code.waits_for:
        yield code.waits_for


def print_codes(codes: Sequence[Code], *, show_all: bool = False) -> None:
    """Print a table of the erasure-coded buckets, largest first."""
    active_codes = [c for c in codes if c.code != "off" or c.checking or c.waits_for]
    active_codes.sort(key=lambda code: -code.coded_bytes - code.waiting_bytes)
    visible_codes = active_codes if show_all else active_codes[:ROWS_MAX]
    if visible_codes:
        header = ("BUCKET", "CODE", "SURVIVES", "CODED", "WAITING", "SAVED")
        print_table(header, list(map(_table_row, visible_codes)), right="CODED WAITING SAVED")
    if hidden_count := len(active_codes) - len(visible_codes):
        print_text(
            f"{format_count(hidden_count, 'more bucket has', 'more buckets have')} "
            "a scheme (--all)."
        )
    if sentence := describe_pending_fragments(codes):
        print_text(sentence)


def code_summary_fields(code: Code) -> list[tuple[str, str]]:
    """Return (label, value) pairs for a bucket's scheme and sizes."""
    return [
        ("code", format_code(code)),
        *(_format_sizes(code).items() if code.in_use != "off" else ()),
    ]


def _table_row(code: Code) -> tuple[str, ...]:
    survives = format_count(code.survives, "node")
    return code.bucket, format_code(code), survives, *_format_sizes(code).values()


def _format_sizes(code: Code) -> dict[str, str]:
    approx_sign = "" if code.exact else "~"
    savings = ("-" if code.saved_bytes < 0 else "") + render_size(abs(code.saved_bytes))
    return {
        "coded": approx_sign + render_size(code.coded_bytes),
        "waiting": approx_sign + render_size(code.waiting_bytes),
        "saved": (approx_sign if code.saved_exact else "~") + savings,
    }


def describe_pending_fragments(codes: Sequence[Code], *, with_reason: bool = True) -> str:
    """Return a message if erasure-coded files may still lack fragments, or ""."""
    if not (pending_codes := [code for code in codes if code.checking]):
        return ""
    buckets = render_names([code.bucket for code in pending_codes])
    reason = pending_codes[0].waits_for if with_reason else ""
    return f"Fragments in {buckets} are still being checked, rebuilt or moved. {reason}".strip()


def print_fragments(versions: Sequence[CodedVersion]) -> None:
    """Print a summary and a table of fragments for each large version of a file."""
    for version in versions:
        if version.says:
            print_text(version.says, prefix=f"{version.id}: " if len(versions) > 1 else "")
        rows = [(_fragment_label(f), f.member, _STATE_LABELS[f.state]) for f in version.fragments]
        if rows:
            print_table(("FRAGMENT", "NODE", "STATE"), rows)


def _fragment_label(fragment: FragmentJson) -> str:
    k = fragment.k
    index = fragment.index
    if k == 1:
        return "replica"
    return f"data {index + 1} of {k}" if index < k else f"parity {'PQ'[index - k]}"
