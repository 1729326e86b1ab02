"""Prints the warnings in a node's response to a change."""

from collections.abc import Collection

from dynamo.api.buckets import ChangedBucketJson
from dynamo.cli.support.session import warn
from dynamo.client.calls import Answer
lazy from dynamo.api.settings import Settings


def print_warnings(
    response: Answer[ChangedBucketJson] | Answer[Settings], *, except_for: Collection[str] = ()
) -> None:
    """Print the warnings, except for the settings that the user has already confirmed."""
    for warning in response.value.warnings or ():
        if warning.setting not in except_for:
            warn(t"{warning.message}")
