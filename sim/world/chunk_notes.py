"""The notes beside the chunks of a simulated drive whose database is on an SSD."""

import attrs
from twisted.internet.defer import Deferred, succeed


@attrs.define(eq=False, repr=False)
class SimChunkNotes:
    """Implements `ChunkNotes`."""

    files: dict[tuple[int, bytes], bytes] = attrs.field(factory=dict)

    def read(self, group: int, name: bytes) -> Deferred[bytes]:
        return succeed(self.files.get((group, name), b""))

    def write(self, group: int, name: bytes, data: bytes) -> Deferred[None]:
        self.files[group, name] = data
        return succeed(None)

    def remove(self, group: int, name: bytes) -> Deferred[None]:
        self.files.pop((group, name), None)
        return succeed(None)

    def list_names(self, group: int) -> Deferred[set[bytes]]:
        return succeed({name for its_group, name in self.files if its_group == group})
