from contextlib import closing

import pytest

from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from tests.support.compaction import write


@pytest.fixture
def store(tmp_path):
    return tmp_path / "node" / "store"


@pytest.fixture
def engine(store):
    """A store of 4 MB, from which three quarters of the rows were deleted."""
    with closing(LmdbEngine(store)) as engine:
        write(engine, {("bodies", b"%03d" % n): bytes([n]) * 20_000 for n in range(200)})
        write(engine, {("bodies", b"%03d" % n): None for n in range(200) if n % 4})
        yield engine
