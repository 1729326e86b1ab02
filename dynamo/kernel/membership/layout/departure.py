"""Decides whether the receipt of a leaving member still holds when that member is out of the ring.

The last stage of a ring change can wait long for an owner, and copies nothing. If an owner loses
its data meanwhile, the leaving member may have the last copy of a write, and keeps its directory.
"""

from collections import Counter

import attrs

from dynamo.kernel.hosts import is_first
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.commit_watermarks import CommitWatermarkTracker
from dynamo.text.phrases import format_names

_KEEP_DIRECTORY = (
    "this member may have the last copy of some files. Keep its data directory until "
    "`dynamo disk salvage NODE FOLDER` lists no file that you need."
)


@attrs.define(eq=False, repr=False)
class DepartureCheck:
    """Watches the owners' data directories from this member's receipt, or its start, on."""

    _name: str
    _watermarks: CommitWatermarkTracker
    _resets_at_receipt: Counter[str] = attrs.field(factory=Counter, init=False)

    damaged_owners: list[str] = attrs.field(factory=list, init=False)
    """The owners that were emptied or restored between the receipt and the departure."""

    def record_receipt(self) -> None:
        self._resets_at_receipt = self._watermarks.resets.copy()

    def confirm_handover(self, last_layout: Layout) -> bool:
        """Return True if the others have all data of this member, which has just left."""
        if not last_layout.has_handed_over(self._name):
            return False
        resets = self._watermarks.resets - self._resets_at_receipt
        self.damaged_owners = sorted(filter(last_layout.in_ring, resets))
        return not self.damaged_owners

    def describe(self, *, has_handed_over: bool) -> str:
        """Tell the operator why this member stops, and whether its directory is still needed."""
        name = self._name
        if self.damaged_owners:
            reason = (
                f"has left. But the data of {format_names(self.damaged_owners)} was lost or rolled "
                f"back after the handover, so {_KEEP_DIRECTORY}"
            )
        elif has_handed_over:
            reason = "has left. The other members have all its data."
        else:
            reason = f"left or was removed. No handover is confirmed, so {_KEEP_DIRECTORY}"
        if is_first(name):
            reason += " To let it join again, set node.data_dir to a new directory."
        return f"{name} is not in the ring any more, because it {reason}"
