"""Lists the versions under a prefix, and erases one."""

from collections.abc import Iterator
from typing import Any

from dynamo.client.node_client import SIBLING_STATUSES, NodeClient
from dynamo.client.paging import list_entries
from dynamo.client.paths import StoredPath


def list_versions(client: NodeClient, prefix: StoredPath) -> Iterator[dict[str, Any]]:
    """Yield the versions and delete markers under a prefix, by key and then newest first."""
    url = f"{prefix.bucket_url}/versions"
    yield from list_entries(client, url, "versions", prefix=prefix.key)


def list_file_versions(client: NodeClient, file: StoredPath) -> Iterator[dict[str, Any]]:
    """Yield the versions and delete markers of one file, newest first."""
    for entry in list_entries(client, file.route_url("versions"), "versions"):
        yield {"key": file.key, **entry}


def list_sibling_ids(client: NodeClient, file: StoredPath) -> list[str]:
    """Return the ids of a file's siblings, of which there may be only one."""
    response = client.request(
        "GET", file.url, headers={"If-None-Match": "*"}, accept=(400, 404, *SIBLING_STATUSES)
    )
    if response.status in SIBLING_STATUSES:
        return [sibling["id"] for sibling in response.json()["versions"]]
    only_id = client.request("HEAD", file.url, accept=(400, 404, *SIBLING_STATUSES)).headers[
        "X-Dynamo-Version"
    ]
    return [only_id] if only_id else []


def is_sibling_id(version: str) -> bool:
    return "." in version


def delete_version(
    client: NodeClient,
    file: StoredPath,
    version: str,
    *,
    bypass_governance: bool,
    only_if_old: bool = False,
) -> None:
    """Erase a version. With `only_if_old`, the node refuses unless the file has a newer one."""
    url = file.route_url(
        "versions",
        version=version,
        bypass_governance="true" if bypass_governance else None,
        only_if_old="true" if only_if_old else None,
    )
    client.request("DELETE", url)
