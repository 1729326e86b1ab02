"""Shows operators what each replica of a key holds."""

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.wire.peer_messages import Inspect, InspectReply

INSPECT_TIMEOUT_S = 2.0
"""Timeout in seconds for each inspected replica."""


async def inspect_key(
    coordinator: Coordinator, bucket_name: str, key: str
) -> tuple[RecordId, PreferenceList, dict[str, InspectReply | Exception]]:
    """Query the current state of each replica of a key, for `GET /v1/ring`.

    Return the record id, the preference list, and each node's reply or error.
    """
    replicas = coordinator.replicas
    view = coordinator.view
    bucket = await replicas.find_bucket(bucket_name)
    quorum = replicas.quorum_for(bucket, RequestOptions(), "look-up")
    encoded_key = (await coordinator.files_of(bucket, key).locate(bucket, key, quorum)).encode()
    preference = replicas.preferences.preference_list(
        bucket.bucket_id, encoded_key, quorum.n, quorum.strict
    )
    replies: dict[str, InspectReply | Exception] = {}
    for name in (*preference.owners, *(t.name for t in preference.targets if t.fallback_for)):
        call = view.replica(name).call(Inspect(bucket.bucket_id, encoded_key))
        try:
            reply = await call.addTimeout(min(quorum.timeout, INSPECT_TIMEOUT_S), replicas.clock)
            replies[name] = reply
        except Exception as error:
            replies[name] = error
    return (bucket.bucket_id, encoded_key), preference, replies
