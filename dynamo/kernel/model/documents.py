"""Small named texts that change one by one, such as the tags of a file or the rules of a bucket.

Each document has a stamp of its own, and a merge keeps the latest state of each. So two clients
that change different documents at the same time do not undo each other's changes. A deleted
document stays as an empty text, so that an older state cannot bring it back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec


class Document(msgspec.Struct, frozen=True, array_like=True):
    """The state of a document."""

    name: str
    stamp: int
    """Hybrid clock reading of the last change, 0 if it was made with the thing it belongs to. Some
    changes have a higher one (`dynamo.kernel.model.formats.merge_attributes.least_stamp`)."""

    text: str
    """The content, "" if the document was deleted."""


Documents = tuple[Document, ...]
"""Documents with different names, sorted by name."""


def text_of(documents: Documents, name: str) -> str:
    """Return the text of a document, "" if there is none."""
    for document in documents:
        if document.name == name:
            return document.text
    return ""


def make_documents(texts: Mapping[str, str], stamp: int = 0) -> Documents:
    """Return documents with these texts by name."""
    return tuple(Document(name, stamp, texts[name]) for name in sorted(texts))


def join_documents(*many: Iterable[Document]) -> Documents:
    """Return the latest state of each document."""
    found: dict[str, Document] = {}
    for documents in many:
        for document in documents:
            known = found.get(document.name)
            if known is None or (known.stamp, known.text) < (document.stamp, document.text):
                found[document.name] = document
    return tuple(found[name] for name in sorted(found))
