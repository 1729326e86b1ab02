"""Lists files and streams them into a zip archive.

Files that the client cannot read are skipped and listed in NOTES.txt. Any other error aborts before
the central directory is sent, so that the partial archive is recognizably invalid.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from dynamo.errors import MissingChunks, NoSuchFile, QuorumNotMet
from dynamo.features.access.permissions import access_of, object_permissions
from dynamo.features.encryption.service import key_kind
from dynamo.features.zips.rules.paths import ZipPathMapper, safe_name
from dynamo.features.zips.rules.records import ZipEntry, end_of_directory
from dynamo.features.zips.spooled_bytes import SpooledBytes
from dynamo.http.chunked_response import ChunkedResponse
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult, RequestOptions
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import READ_ATTEMPTS_MAX
from dynamo.runtime.outcomes import gather_results
from dynamo.runtime.steps import yield_to_reactor

NOTES_NAME = "NOTES.txt"
"""The archive entry that lists skipped and renamed files."""

PAGE_SIZE = 1000
CONCURRENCY = 16
"""Concurrent record reads. Each record may hold a small file inline."""

_BRIEF_READ = RequestOptions(brief=True)


def folder_name(bucket: str, prefix: str) -> str:
    """Return the name of the archive's top-level directory."""
    name = [bucket, *prefix.split("/")][-2]
    return safe_name(name, "folder" if name.casefold() == NOTES_NAME.casefold() else "")


class ZipStreamer:
    """Sends one zip file, with files of `bucket` whose keys begin with `prefix`."""

    def __init__(
        self, coordinator: Coordinator, response: ChunkedResponse, bucket: str, prefix: str
    ) -> None:
        self._coordinator = coordinator
        self._response = response
        self._bucket = bucket
        self._prefix = prefix
        self._access = access_of(response.request)
        self._folder = folder_name(bucket, prefix)
        self._paths = ZipPathMapper()
        self._directory = SpooledBytes(response.request.site.spool)
        self._notes = SpooledBytes(response.request.site.spool)
        self._entry_count = 0
        self.key = prefix
        """The key of the file that is being sent."""

    async def send(self, names: Sequence[str] | None) -> None:
        """Stream the `names` under the prefix, or all if None. Raise `NoSuchFile` if none exist."""
        try:
            if names is None:
                await self._add_folder(self._prefix)
            else:
                await self._add_selection(names)
            if not self._entry_count and not self._notes.size:
                raise NoSuchFile(self._bucket, f"{self._prefix}…")
            await self._add_notes()
            directory_offset = self._response.size
            await self._directory.write_to(self._response.write)
            await self._response.write(
                end_of_directory(self._entry_count, directory_offset, self._directory.size)
            )
            await self._response.end()
        finally:
            self._directory.free()
            self._notes.free()

    async def _add_selection(self, names: Sequence[str]) -> None:
        folder = None
        keys = list[str]()
        for name in sorted(set(names)):
            if folder is not None and name.startswith(folder):
                continue
            if name.endswith("/"):
                await self._add_files(keys)
                await self._add_folder(self._prefix + name)
                folder = name
                keys = []
            else:
                keys.append(self._prefix + name)
        await self._add_files(keys)

    async def _add_folder(self, prefix: str) -> None:
        start_after: str | None = ""
        while start_after is not None:
            self._access.require("list", self._bucket, prefix)
            page = await self._coordinator.list(
                self._bucket,
                prefix=prefix,
                delimiter="",
                start_after=start_after,
                limit=PAGE_SIZE,
                options=RequestOptions(),
            )
            keys = [entry.key for entry in page.objects]
            start_after = page.next
            del page  # Free the metadata, since the download may take hours.
            await self._add_files(keys)

    async def _add_files(self, keys: Sequence[str]) -> None:
        for start in range(0, len(keys), CONCURRENCY):
            # Local reads can complete synchronously, so yield to the reactor.
            await yield_to_reactor(self._coordinator.clock)
            for read_result in await gather_results(
                map(self._read_file, keys[start : start + CONCURRENCY])
            ):
                await self._add_file(read_result)

    async def _read_file(self, key: str) -> ReadResult:
        return await self._coordinator.get(self._bucket, key, options=_BRIEF_READ)

    async def _add_file(self, read_result: ReadResult) -> None:
        """Add a file to the archive, rereading it if it was overwritten since the lookup."""
        self.key = read_result.key
        start_offset = self._response.size
        for _ in range(READ_ATTEMPTS_MAX - 1):
            try:
                return await self._add_versions(read_result)
            except MissingChunks:
                if self._response.size > start_offset:
                    raise
            read_result = await self._read_file(read_result.key)
        return await self._add_versions(read_result)

    async def _add_versions(self, read_result: ReadResult) -> None:
        self._access.confirm()
        # A deleted bucket has no policy.
        self._coordinator.buckets.require_not_deleted(read_result.bucket)
        key = read_result.key
        versions = read_result.record.siblings()
        name = key[self._prefix.rfind("/") + 1 :]
        if not versions:
            await self._append_note(f"Left out, because it does not exist any more: {name!r}")
        for version in versions:
            if not self._access.is_allowed(
                "GetObject", self._bucket, key, object_permissions(version)
            ):
                await self._append_note(f"Left out, because you may not read it: {name!r}")
            elif key_kind(version) == "customer":
                await self._append_note(
                    f"Left out, because it needs a customer key (SSE-C): {name!r}"
                )
            else:
                sibling = "" if version is versions[0] else version.id
                path = self._paths.path_of(name, is_empty=not version.size, sibling=sibling)
                await self._add_content(read_result, version, path)
                if sibling:
                    await self._append_note(f"A sibling of {name!r} is in {path!r}")
                elif path != name:
                    await self._append_note(
                        f"Renamed, so that it can be unpacked: {name!r} is {path!r}"
                    )

    async def _add_content(self, read_result: ReadResult, version: Version, path: str) -> None:
        modified_s = date_ms_of(version) // 1000
        response = self._response
        entry = ZipEntry(f"{self._folder}/{path}", version.size, modified_s, response.size)
        header = entry.header()  # Sent with the first piece, in case the read fails.
        if version.size:
            pieces = self._coordinator.stream(read_result, version, 0, version.size)
            assert isinstance(pieces, AsyncGenerator)
            async with aclosing(pieces):
                async for piece in pieces:
                    await response.write(header + entry.frame_stored_blocks(piece))
                    header = b""
        if entry.content_bytes != version.size:
            raise QuorumNotMet("read", 0, 1, "the data read does not match the file's size")
        await response.write(header)
        await self._end_entry(entry)

    async def _add_notes(self) -> None:
        if not self._notes.size:
            return
        now_s = self._coordinator.wall_ms() // 1000
        response = self._response
        entry = ZipEntry(NOTES_NAME, self._notes.size, now_s, response.size)
        await response.write(entry.header())
        await self._notes.write_to(lambda piece: response.write(entry.frame_stored_blocks(piece)))
        await self._end_entry(entry)

    async def _end_entry(self, entry: ZipEntry) -> None:
        await self._response.write(entry.trailer())
        await self._directory.add(entry.directory_record())
        self._entry_count += 1

    async def _append_note(self, line: str) -> None:
        await self._notes.add(f"{line}\n".encode())
