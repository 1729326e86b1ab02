"""Fetches the status of deliveries for the commands."""

from dynamo.cli.deliveries.status_table import Json
from dynamo.client.node_client import NodeClient, quote_segment


def fetch_deliveries(client: NodeClient, bucket: str, kind: str) -> list[Json]:
    """Return the status of the deliveries of one kind, in all buckets if `bucket` is empty."""
    path = f"/v1/buckets/{quote_segment(bucket)}/deliveries" if bucket else "/v1/deliveries"
    deliveries = client.request("GET", path).json()["deliveries"]
    return [delivery for delivery in deliveries if delivery["kind"] == kind]
