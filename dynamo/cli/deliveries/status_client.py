"""Fetches the status of deliveries for the commands."""

from dynamo import api
from dynamo.api.deliveries import DeliveryStatus
from dynamo.client.node_client import NodeClient


def fetch_deliveries(client: NodeClient, bucket: str, kind: str) -> list[DeliveryStatus]:
    """Return the status of the deliveries of one kind, in all buckets if `bucket` is empty."""
    call = (
        api.deliveries.list_deliveries(bucket) if bucket else api.deliveries.list_all_deliveries()
    )
    deliveries = client.call(call).value.deliveries
    return [delivery for delivery in deliveries if delivery.kind == kind]
