"""Shell completion of node, bucket and file names.

Requests have a short timeout because the shell blocks on them. Names with shell metacharacters are
omitted, because file names are untrusted.
"""

import re
from collections.abc import Iterable

import click
lazy from click.shell_completion import CompletionItem

from dynamo import api
from dynamo.api.route import Call
from dynamo.cli.support.session import Session

READ_TIMEOUT_S = 0.15
NAMES_MAX = 100
_SHELL_SAFE = re.compile(r"[\w.+@%:=,/][\w.+@%:=,/-]*")


def complete_member(
    ctx: click.Context, param: click.Parameter, incomplete: str
) -> list[CompletionItem[str]]:
    """Return the members whose names begin with `incomplete`."""
    cluster = _fetch(ctx, api.cluster.get_cluster())
    members = [*cluster.members, *cluster.evicted_members] if cluster else []
    return _make_completions((member.name for member in members), incomplete)


def complete_path(ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
    """Return the buckets, folders and files whose names begin with `incomplete`."""
    if incomplete.startswith("s3://"):
        completions = complete_path(ctx, incomplete.removeprefix("s3://"))
        return _make_completions((f"s3://{item.value}" for item in completions), incomplete)
    if "/" not in incomplete:
        listing = _fetch(ctx, api.buckets.list_buckets())
        buckets = listing.buckets if listing else []
        return _make_completions((f"{each.name}/" for each in buckets), incomplete)
    bucket, _, prefix = incomplete.partition("/")
    if not bucket:
        return []
    query: api.files.ListQuery = {"prefix": prefix, "delimiter": "/", "limit": NAMES_MAX}
    page = _fetch(ctx, api.files.list_objects(bucket, query))
    keys = [*(file.key for file in page.objects), *page.prefixes] if page else []
    return _make_completions((f"{bucket}/{key}" for key in keys), incomplete)


def complete_any_path(ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
    """Complete both paths in the store and local paths."""
    # The shell offers its own files only if no others follow.
    local_files = CompletionItem(incomplete, type="file")
    if incomplete.startswith((".", "/", "~")):
        return [local_files]
    return [local_files, *complete_path(ctx, incomplete)]


def _fetch[R](ctx: click.Context, call: Call[R]) -> R | None:
    """Return the reply, or None on failure."""
    root = ctx.find_root()
    session = root.ensure_object(Session)
    session.node = ctx.params.get("node") or root.params.get("node") or session.node
    try:
        response = session.client(READ_TIMEOUT_S).call_once(call)
    except OSError:
        return None
    return response.value if response.status == 200 else None


def _make_completions(names: Iterable[str], incomplete: str) -> list[CompletionItem[str]]:
    return [
        CompletionItem(name)
        for name in names
        if name.startswith(incomplete) and _SHELL_SAFE.fullmatch(name)
    ]
