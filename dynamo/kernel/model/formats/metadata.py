"""The kinds of names in the metadata of a version (`Version.meta`).

    NAME        the client's own metadata
    :NAME       a header of HTTP that a GET returns unchanged
    ::NAME      metadata of this store, such as a checksum

No header's name may contain a colon, so the kinds cannot clash.
"""

from __future__ import annotations

from collections.abc import Mapping

HTTP_MARK = ":"
HIDDEN_MARK = "::"
CHECKSUM_MARK = HIDDEN_MARK + "checksum-"
"""Beginning of the name of a checksum. Its algorithm follows."""

KEY_META = "::content-key"
"""Name of the metadata that marks an encrypted file. It has the kind of the wrapping key, a space,
and the wrapped content key."""

AUTHOR_META = "::author"
"""Name of the metadata that says who has made a version (`dynamo.kernel.model.formats.authors`)."""


def shown_meta(meta: Mapping[str, str]) -> dict[str, str]:
    """Return the metadata that a client has stored, without that of this store."""
    return {name: text for name, text in meta.items() if not name.startswith(HIDDEN_MARK)}
