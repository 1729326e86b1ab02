"""Documents: named last-write-wins registers, such as a file's tags or a bucket's policy.

Each has its own timestamp, so concurrent updates of different documents do not conflict. A deleted
document remains as an empty string, which acts as its tombstone.
"""

from collections.abc import Iterable, Mapping

import msgspec


class Document(msgspec.Struct, frozen=True, array_like=True):
    """A named text value with a last-write-wins timestamp."""

    name: str
    stamp: int
    """Timestamp of the last change, or 0 if set at creation. Compliance retention uses higher
    values (`dynamo.kernel.model.formats.merge_attributes.min_attribute_stamp`)."""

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
    return tuple(Document(name, stamp, texts[name]) for name in sorted(texts))


def join_documents(*document_sets: Iterable[Document]) -> Documents:
    """Merge sets of documents, keeping the newest value for each name."""
    by_name: dict[str, Document] = {}
    for documents in document_sets:
        for document in documents:
            previous = by_name.get(document.name)
            if previous is None or (previous.stamp, previous.text) < (
                document.stamp,
                document.text,
            ):
                by_name[document.name] = document
    return tuple(by_name[name] for name in sorted(by_name))
