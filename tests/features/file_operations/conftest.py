"""One cluster for each file of tests."""

import pytest

from dynamo.features.file_operations import streams
from dynamo.features.s3.multipart import assembly
from tests.features.file_operations.store import PART_BYTES, Store


@pytest.fixture(scope="module")
def store():
    with pytest.MonkeyPatch.context() as patches:
        for module in (assembly, streams):
            patches.setattr(module, "PART_BYTES_MIN", PART_BYTES)
        yield Store()
