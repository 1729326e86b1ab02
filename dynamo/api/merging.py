"""The merge of two stores, and the settings in which they differ."""

from typing import Literal, TypedDict

import msgspec

from .model import SettingDifference
from .route import Body, route

Choice = Literal["older", "younger", "current"]


class MergePreview(msgspec.Struct):
    """Two stores that collide, and what their merge changes."""

    address: str
    """The cluster address of a node of the other store."""

    hosts: list[str]
    other_hosts: list[str]
    collisions: str

    kept_hosts: list[str] = []
    """The store whose settings and credentials stay. Empty without `keep`."""

    effects: list[str] = []
    """A sentence for each change, up to 1,000."""

    omitted_effects: int = 0

    stores: list[str] = []
    """The nodes, age, files and buckets of each store."""

    obstacle: str = ""
    """Why the two cannot merge even with consent, or ""."""

    choices: list[str] = []
    """The values of `keep` that select the store of `hosts`, and that of `other_hosts`."""


class ConsentJson(Body):
    """Consent to the merge of two stores that collide."""

    keep: str
    """A node of the store whose settings and credentials stay."""

    address: str = ""
    """The other store's cluster address, if several collide."""


class MergeChoice(Body):
    """The cluster whose settings apply, or `current` for those that the merge has chosen."""

    keep: Choice


class MergeDifferences(msgspec.Struct):
    """The settings that await a choice. Documents are in their stored form."""

    differences: list[SettingDifference]


class ConsentQuery(TypedDict, total=False):
    keep: str
    """A node of the store whose settings and credentials stay."""

    address: str
    """The other store's cluster address, if several collide."""


@route("GET", "/v1/cluster/merge")
def preview_merge(query: ConsentQuery) -> MergePreview:
    """Show which store collides with this one, and what their merge would replace."""


@route("POST", "/v1/cluster/merge", status=202)
def merge_stores(body: ConsentJson) -> MergePreview:
    """Merge a store that collides with this one. This cannot be undone."""


@route("GET", "/v1/merge-conflicts/<bucket>")
def get_merge_conflict(bucket: str) -> MergeDifferences:
    """List the settings in which a bucket differed between two merged clusters."""


@route("POST", "/v1/merge-conflicts/<bucket>")
def settle_merge_conflict(bucket: str, body: MergeChoice) -> MergeChoice:
    """Apply the settings of one of two merged clusters to all files of a bucket."""
