"""A node on a Python that was built without zstd."""

import sys
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.storage.disk import chunk_files
from tests.support.processes import TWISTD, Cluster

pytestmark = [
    pytest.mark.long,
    pytest.mark.live,
    pytest.mark.skipif(not chunk_files.HAS_ZSTD, reason="zstd is not installed"),
]

HIDE = "import sys; sys.modules['_zstd'] = None"
WITHOUT_ZSTD = [sys.executable, "-c", f"{HIDE}; {TWISTD[-1]}"]
TEXT = b"a line that compresses well\n" * 10_000
FILE = "/v1/buckets/b/objects/text"


@pytest_twisted.ensureDeferred
async def test_a_node_runs_uncompressed_unless_it_holds_compressed_files(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ["n1"], {"node": {"compress": True}}, seeds=[])
    node = cluster["n1"]
    try:
        for command, body in ((WITHOUT_ZSTD, TEXT), ((), TEXT.upper())):
            node.command = command
            await cluster.start()
            await cluster.ask("n1", "PUT", "/v1/buckets/b")
            assert (await cluster.ask("n1", "PUT", FILE, body)).status == 200
            assert (await cluster.ask("n1", "GET", FILE)).body == body
            node.kill()
        assert node.log_text().count("Compression is off") == 1

        node.command = WITHOUT_ZSTD
        node.start()
        assert await node.ended() == 1
        assert "holds compressed files, and this Python has no zstd" in node.log_text()
        node.command = ()
        await cluster.start()
        assert (await cluster.ask("n1", "GET", FILE)).body == TEXT.upper()
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


def test_a_compressed_chunk_is_unreadable_but_not_corrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = chunk_files.compress(bytes(32), TEXT)
    monkeypatch.setattr(chunk_files, "HAS_ZSTD", False)
    with pytest.raises(OSError, match="no zstd module"):
        chunk_files.decode_content(bytes(32), stored)
