"""Files in unversioned buckets, each stored as one record under its own key."""

from collections.abc import Awaitable

import attrs

from dynamo.kernel.coordinator.listing import PageQuery, collect_page
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Page, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Record


@attrs.frozen
class UnversionedFiles:
    """The `Files` implementation for unversioned buckets."""

    replicas: Replicas

    def write(self, bucket: Bucket, key: str, request: WriteRequest) -> Awaitable[WriteResult]:
        return self.replicas.writer.write(request)

    def read(self, bucket: Bucket, key: str, options: RequestOptions) -> Awaitable[ReadResult]:
        return self.replicas.read(bucket, key, options)

    async def read_metadata(
        self, bucket: Bucket, key: str, quorum: QuorumOptions, write_id: bytes
    ) -> Record:
        responses = await self.replicas.reader.read(bucket.bucket_id, key.encode(), quorum, False)
        return responses.record

    async def locate(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> str:
        return key

    def list(self, bucket: Bucket, query: PageQuery, quorum: QuorumOptions) -> Awaitable[Page]:
        first_request = query.first_scan(bucket.bucket_id, query.start_after.encode(), quorum)
        return self.replicas.scanner.scan(
            quorum, first_request, lambda scan: collect_page(scan, query)
        )
