"""Reads the mirrors and their states for the commands, and tells if any may be hidden."""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo import api
from dynamo.api.deliveries import DeliveryStatus
from dynamo.api.mirrors import Mirror
from dynamo.cli.deliveries.status_client import fetch_deliveries
from dynamo.cli.support.partial_lists import is_partial
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.node_client import NodeClient


class MirrorList(NamedTuple):
    mirrors: list[Mirror]
    is_partial: bool
    """True if there may be others, which the client may not see."""


def read_mirrors(client: NodeClient, bucket: str) -> MirrorList:
    """Return the mirrors of a bucket, or of all buckets if `bucket` is empty."""
    response = client.call(api.mirrors.list_mirrors())
    mirrors = [mirror for mirror in response.value.mirrors if bucket in ("", mirror.bucket)]
    # A client sees all mirrors of a bucket or none. For none, the bucket's status tells the reason.
    if bucket and (mirrors or not _fetch_states(client, [bucket])):
        return MirrorList(mirrors, is_partial=False)
    return MirrorList(mirrors, is_partial(client, response))


def read_mirrors_if_allowed(client: NodeClient, bucket: str) -> MirrorList:
    """Return the mirrors of a bucket. A refusal makes the list partial."""
    try:
        listing = read_mirrors(client, "")
        mirrors = [mirror for mirror in listing.mirrors if mirror.bucket == bucket]
        may_be_hidden = listing.is_partial and not mirrors
        return MirrorList(mirrors, may_be_hidden and bool(fetch_deliveries(client, bucket, "copy")))
    except Failure as failure:
        if failure.exit_code != EXIT_DENIED:
            raise
        return MirrorList([], is_partial=True)


def read_states(client: NodeClient, mirrors: list[Mirror]) -> dict[tuple[str, str], DeliveryStatus]:
    """Return the status of each enabled mirror, by (bucket, delivery id)."""
    states = _fetch_states(client, (mirror.bucket for mirror in mirrors))
    return {(state.bucket, state.id): state for state in states}


def _fetch_states(client: NodeClient, buckets: Iterable[str]) -> list[DeliveryStatus]:
    """Ask each bucket first, because only its own route has the words of a mirror's target."""
    names = dict.fromkeys(buckets)
    try:
        return [state for name in names for state in fetch_deliveries(client, name, "copy")]
    except Failure as refusal:
        if not refusal.is_refusal:
            raise
        try:  # The client may be an observer.
            return [each for each in fetch_deliveries(client, "", "copy") if each.bucket in names]
        except Failure as failure:
            raise refusal if failure.exit_code == refusal.exit_code else failure from None
