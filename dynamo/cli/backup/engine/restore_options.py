"""The options of a restore, as the command line gives them."""

import attrs


@attrs.frozen(kw_only=True)
class RestoreOptions:
    bucket: str = ""
    """The bucket to restore, or "" for all buckets and access keys."""

    prefix: str = ""
    new_name: str = ""
    overwrites: bool = False
    is_passive: bool = False
    is_active: bool = False
    is_dry_run: bool = False
    keeps_public_access: bool = False

    @property
    def is_private_copy(self) -> bool:
        """True if anonymous access is left out. A copy may contain files that were withdrawn."""
        return self.new_name not in ("", self.bucket) and not self.keeps_public_access
