"""Lists the versions under a prefix, and erases one."""

from collections.abc import Iterator

import msgspec

from .. import api
from .calls import url_of
from .node_client import SIBLING_STATUSES, NodeClient
from .paging import paginate
from .paths import StoredPath, list_siblings, read_file


def list_versions(
    client: NodeClient, prefix: StoredPath
) -> Iterator[api.versions.ListedVersionJson]:
    """Yield the versions and delete markers under a prefix, by key and then newest first."""
    call = api.versions.list_all_versions(prefix.bucket, {"prefix": prefix.key})
    for page in paginate(client, call):
        yield from page.value.versions


def list_file_versions(
    client: NodeClient, file: StoredPath
) -> Iterator[api.versions.ListedVersionJson]:
    """Yield the versions and delete markers of one file, newest first."""
    for page in paginate(client, api.versions.list_versions(*file, {})):
        for version in page.value.versions:
            yield api.versions.ListedVersionJson(key=file.key, **msgspec.structs.asdict(version))


def list_sibling_ids(client: NodeClient, file: StoredPath) -> list[str]:
    """Return the ids of a file's siblings, of which there may be only one."""
    accept = (400, 404, *SIBLING_STATUSES)
    response = client.call(read_file(file), headers={"If-None-Match": "*"}, accept=accept)
    if response.status in SIBLING_STATUSES:
        return [sibling.id for sibling in list_siblings(response)]
    head = client.request("HEAD", url_of(read_file(file)), accept=accept)
    only_id = head.headers["X-Dynamo-Version"]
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
    query: api.versions.VersionDeleteQuery = {"version": version}
    if bypass_governance:
        query["bypass_governance"] = True
    if only_if_old:
        query["only_if_old"] = True
    client.call(api.versions.delete_version(*file, query))
