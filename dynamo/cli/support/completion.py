"""Shell completion of node, bucket and file names.

Requests have a short timeout because the shell blocks on them. Names with shell metacharacters are
omitted, because file names are untrusted.
"""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click

from dynamo.cli.support.session import Session
from dynamo.client.node_client import quote_segment

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

READ_TIMEOUT_S = 0.15
NAMES_MAX = 100
_SHELL_SAFE = re.compile(r"[\w.+@%:=,/][\w.+@%:=,/-]*")


def complete_member(
    ctx: click.Context, param: click.Parameter, incomplete: str
) -> list[CompletionItem[str]]:
    """Return the members whose names begin with `incomplete`."""
    members = _fetch_entries(ctx, "/v1/cluster", "members", "evicted_members")
    return _make_completions((member["name"] for member in members), incomplete)


def complete_path(ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
    """Return the buckets, folders and files whose names begin with `incomplete`."""
    if incomplete.startswith("s3://"):
        completions = complete_path(ctx, incomplete.removeprefix("s3://"))
        return _make_completions((f"s3://{item.value}" for item in completions), incomplete)
    if "/" not in incomplete:
        buckets = _fetch_entries(ctx, "/v1/buckets", "buckets")
        return _make_completions((f"{bucket_info['name']}/" for bucket_info in buckets), incomplete)
    bucket, _, prefix = incomplete.partition("/")
    if not bucket:
        return []
    url = f"/v1/buckets/{quote_segment(bucket)}/objects"
    query = f"?prefix={quote_segment(prefix)}&delimiter=/&limit={NAMES_MAX}"
    files = _fetch_entries(ctx, url + query, "objects", "prefixes")
    keys = (entry if isinstance(entry, str) else entry["key"] for entry in files)
    return _make_completions((f"{bucket}/{key}" for key in keys), incomplete)


def complete_any_path(ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
    """Complete both paths in the store and local paths."""
    from click.shell_completion import CompletionItem

    # The shell offers its own files only if no others follow.
    local_files = CompletionItem(incomplete, type="file")
    if incomplete.startswith((".", "/", "~")):
        return [local_files]
    return [local_files, *complete_path(ctx, incomplete)]


def _fetch_entries(ctx: click.Context, path: str, *fields: str) -> list[Any]:
    """GET `path` and concatenate the list `fields` of the response. Return [] on failure."""
    root = ctx.find_root()
    session = root.ensure_object(Session)
    session.node = ctx.params.get("node") or root.params.get("node") or session.node
    try:
        response = session.client(READ_TIMEOUT_S).get_once(path)
    except OSError:
        return []
    if response.status != 200:
        return []
    return [entry for field in fields for entry in response.json().get(field, ())]


def _make_completions(names: Iterable[str], incomplete: str) -> list[CompletionItem[str]]:
    from click.shell_completion import CompletionItem

    return [
        CompletionItem(name)
        for name in names
        if name.startswith(incomplete) and _SHELL_SAFE.fullmatch(name)
    ]
