"""A bucket with versioning in a cluster in one process."""

from typing import Any

from dynamo.features.versioning.listing import VersionPage, list_file_versions
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.requests import (
    Attempt,
    PutRequest,
    ReadResult,
    RequestOptions,
    Upload,
    WriteResult,
)
from dynamo.kernel.model.formats.versions import VERSIONING
from tests.support.cluster import Body, TestCluster

STRICT = RequestOptions(quorum="strict")


class VersionedBucket:
    """The bucket "b" of a cluster, which any of its nodes serves."""

    def __init__(self, cluster: TestCluster | None = None, versioning: str = "Enabled") -> None:
        self.cluster = cluster or TestCluster(conflicts="latest", quorum="strict")
        self.switch(versioning)

    def switch(self, versioning: str) -> None:
        coordinator = self.cluster.nodes["n1"].coordinator
        self.cluster.run(coordinator.change_documents("b", lambda _: {VERSIONING: versioning}))

    def put(self, key: str, data: bytes, at: str = "n1") -> str:
        return self.cluster.run(self.putting(key, data, at)).version_id

    async def putting(self, key: str, data: bytes, at: str = "n1") -> WriteResult:
        coordinator = self.cluster.nodes[at].coordinator
        return await coordinator.put(PutRequest("b", key, Upload(body=Body(data)), options=STRICT))

    def delete(self, key: str, version_id: str = "", at: str = "n1") -> str:
        coordinator = self.cluster.nodes[at].coordinator
        return self.cluster.run(
            coordinator.delete("b", key, options=STRICT, version_id=version_id)
        ).version_id

    def get(self, key: str, version_id: str = "", at: str = "n1") -> ReadResult:
        coordinator = self.cluster.nodes[at].coordinator
        return self.cluster.run(coordinator.get("b", key, options=STRICT, version_id=version_id))

    def content(self, key: str, version_id: str = "", at: str = "n1") -> bytes | None:
        live = self.get(key, version_id, at).record.siblings()
        return live[0].body if live else None

    def tag(
        self,
        key: str,
        text: str,
        version_id: str = "",
        attempt: Attempt | None = None,
        at: str = "n2",
    ) -> str:
        coordinator = self.cluster.nodes[at].coordinator
        return self.cluster.run(
            update_attributes(
                coordinator,
                "b",
                key,
                lambda _: {"tags": text},
                options=STRICT,
                version_id=version_id,
                attempt=attempt,
            )
        )

    def download(self, found: ReadResult) -> bytes:
        async def read() -> bytes:
            (version,) = found.record.siblings()
            pieces = self.cluster.nodes["n2"].coordinator.stream(found, version, 0, version.size)
            return b"".join([piece async for piece in pieces])

        return self.cluster.run(read())

    def page(
        self,
        limit: int = 1000,
        start_after: tuple[str, str] = ("", ""),
        at: str = "n1",
        **more: Any,
    ) -> VersionPage:
        asked: Any = {"prefix": "", "delimiter": "", **more}
        coordinator = self.cluster.nodes[at].coordinator
        return self.cluster.run(
            list_file_versions(
                coordinator, "b", start_after=start_after, limit=limit, options=STRICT, **asked
            )
        )

    def files(self, limit: int = 1000, start_after: str = "", **more: str) -> list[str]:
        asked: Any = {"prefix": "", "delimiter": "", **more}
        coordinator = self.cluster.nodes["n2"].coordinator
        page = self.cluster.run(
            coordinator.list("b", start_after=start_after, limit=limit, options=STRICT, **asked)
        )
        return [*(listed.key for listed in page.objects), *page.prefixes]
