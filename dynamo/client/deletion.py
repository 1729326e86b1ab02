"""Deletes many files with one request."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from .. import api
from .calls import NodeAnswer, encode_body
from .failure import Failure
from .keepalive import with_idempotency_key
from .node_client import NodeClient
from .paths import StoredPath

BATCH_FILES = 250
"""A batch that even a slow cluster deletes before a load balancer resends it. Nodes take 1,000."""

Outcomes = dict[str, Failure | None]
"""The failure of each key, or None if the file is deleted."""

Runner = Callable[[Sequence[str], Callable[[str], bool]], None]
"""Calls a function for each key, possibly in threads, until one call raises."""


def _run_in_turn(keys: Sequence[str], delete: Callable[[str], bool]) -> None:
    for key in keys:
        delete(key)


def delete_files(
    client: NodeClient, bucket: str, keys: Sequence[str], run: Runner = _run_in_turn
) -> Outcomes:
    """Delete a batch of files, and return their outcomes.

    Each file that the bulk request does not delete gets a request of its own, with the usual
    retries, unless the client lacks the permission. That also covers proxies that refuse the bulk
    request. These single deletes stop at their first failure, so a file that was never tried
    has no outcome.

    All requests share an idempotency key, so none deletes a write that followed another.
    """
    headers = with_idempotency_key({})
    try:
        outcomes = _delete_together(client, bucket, keys, headers)
    except Failure as failure:
        if failure.ends_all:
            return dict.fromkeys(keys, failure)
        if failure.is_refusal:
            return _share_refusal(bucket, keys, failure)
        outcomes = dict.fromkeys(keys if failure.is_outcome_unknown else (), failure)

    def delete_alone(key: str) -> bool:
        try:
            client.call(api.files.delete_object(bucket, key, {}), headers=headers)
        except Failure as failure:
            if earlier_failure := outcomes.get(key):
                failure.is_outcome_unknown |= earlier_failure.is_outcome_unknown
            outcomes[key] = failure
            raise
        outcomes[key] = None
        return True

    final_keys = {key for key, failure in outcomes.items() if failure is None or failure.is_refusal}
    if remaining_keys := [key for key in keys if key not in final_keys]:
        with suppress(Failure):
            run(remaining_keys, delete_alone)
    return outcomes


def _share_refusal(bucket: str, keys: Sequence[str], refusal: Failure) -> Outcomes:
    """Return the outcomes of a refused batch. The node's advice concerns only its first file."""
    reference = Failure(
        f"Access is denied, as for {StoredPath(bucket, keys[0])}.",
        refusal.exit_code,
        refusal.code,
        subject=refusal.subject,
        document=refusal.document,
    )
    return {key: refusal if key == keys[0] else reference for key in keys}


def _delete_together(
    client: NodeClient, bucket: str, keys: Sequence[str], headers: Mapping[str, str]
) -> Outcomes:
    deletion = api.files.delete_objects(bucket, {}, api.files.FileListJson(list(keys)))
    response = client.call(deletion, headers=headers)
    result = response.value
    outcomes: Outcomes = dict.fromkeys(result.deleted)
    for file in result.failed:
        error = file.error
        file_response = NodeAnswer(error.status, response.headers, encode_body(error))
        outcomes[file.key] = client.make_failure(file_response)
    return outcomes
