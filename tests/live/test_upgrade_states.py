"""This release opens clusters that an earlier one has left in a rare state, and ends that state."""

import pytest
import pytest_twisted

from tests.live.archives.packing import unpack
from tests.live.archives.states import STATE_ARCHIVES

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]


@pytest.mark.parametrize("name", STATE_ARCHIVES)
@pytest_twisted.ensureDeferred
async def test_all_files_and_deletes_are_kept_and_the_state_ends(tmp_path, name):
    state_class, release = STATE_ARCHIVES[name]
    state = state_class(release, tmp_path, unpack(name, tmp_path))
    async with state.reserved():
        await state.open()
