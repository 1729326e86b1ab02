"""Reads a bucket with as few permissions as possible."""

from dynamo import api
from dynamo.api.buckets import BucketChangeJson, BucketJson, CountedBucketJson
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
lazy from dynamo.api.settings import Settings


def fetch_settings(client: NodeClient, name: str, only: str, *, is_needed: bool = True) -> Settings:
    """Return the settings that `only` names.

    Unless `is_needed`, return none if the client may not read them.
    """
    accept = () if is_needed else (403,)
    return (
        client.fetch_or_none(api.settings.get_settings(name, {"only": only}), accept) or Settings()
    )


def fetch_properties(client: NodeClient, name: str) -> CountedBucketJson | None:
    """Return a bucket's properties, or None if the client may not see them."""
    try:
        return client.call(api.buckets.get_bucket(name)).value
    except Failure as failure:
        if not failure.is_refusal:
            raise
        return None


def fetch_properties_to_change(client: NodeClient, name: str) -> BucketJson:
    """Return a bucket's properties. Whoever may change them sees them in a dry run."""
    try:
        return client.call(api.buckets.get_bucket(name)).value
    except Failure as failure:
        if not failure.is_refusal:
            raise
        dry_run = api.buckets.put_bucket(name, BucketChangeJson(dry_run=True))
        if (bucket := client.fetch_or_none(dry_run, accept=(400,))) is None:
            raise
        return bucket
