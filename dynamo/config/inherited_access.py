"""The marker files of a node that takes `access` from its cluster.

A new node on loopback would be open by default. `dynamo.features.shared_settings.new_node` first
finds out whether its cluster requires keys.
"""

from pathlib import Path

import attrs

from dynamo.runtime.atomic_file import replace_file
from dynamo.runtime.paths import exists

KEYS_TEXT = "This node has joined a cluster that requires keys. The setting `access` comes first.\n"


@attrs.frozen
class AccessMarkerFiles:
    """The markers in a host's data directory. All methods block, and may raise `OSError`."""

    data_dir: Path

    @property
    def keys_file(self) -> Path:
        return self.data_dir / "needs_keys"

    @property
    def undecided_file(self) -> Path:
        return self.data_dir / "access_undecided"

    def needs_keys(self) -> bool:
        return exists(self.keys_file)

    def write_keys_marker(self) -> None:
        replace_file(self.keys_file, KEYS_TEXT.encode(), owner_of=self.data_dir)

    def read_undecided(self) -> int | None:
        """Return the argument of `write_undecided`, or None if the node has decided."""
        try:
            content = self.undecided_file.read_bytes().strip()
        except FileNotFoundError:
            return None
        return int(content) if content.isdigit() else 0

    def write_undecided(self, own_birth: int = 0) -> None:
        """`own_birth` is the `Layout.birth` of a cluster that the node has bootstrapped alone."""
        replace_file(self.undecided_file, b"%d\n" % own_birth, owner_of=self.data_dir)

    def delete_undecided(self) -> None:
        self.undecided_file.unlink(missing_ok=True)
