"""The data that a node has set aside on its disk, for its operator to decide on."""

from __future__ import annotations

import attrs


@attrs.frozen
class DamagedStore:
    """A store that the node has replaced by a rebuilt one."""

    folder: str
    report: str

    is_loss: bool
    """True if data may be lost for good."""


@attrs.frozen
class SetAside:
    """All that lies aside in one data directory."""

    stores: tuple[DamagedStore, ...] = ()

    unclaimed: str = ""
    """The folder with chunks that the store does not know, or "" if there are none."""
