"""Descriptions of quarantined data that awaits an operator's decision."""

import attrs


@attrs.frozen
class QuarantinedStore:
    """A store that the node has replaced by a rebuilt one."""

    folder: str
    report: str

    is_loss: bool
    """True if data may be permanently lost."""


@attrs.frozen
class QuarantinedData:
    """All quarantined data in one data directory."""

    stores: tuple[QuarantinedStore, ...] = ()

    unclaimed: str = ""
    """The path of `chunks/unclaimed`, or "" if it has no chunk."""

    corrupt_bytes: int = 0
    """The size of the chunks in `chunks/quarantine`."""
