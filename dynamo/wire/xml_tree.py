"""Reads XML that strangers have written."""

from __future__ import annotations

from collections.abc import Mapping
from xml.etree import ElementTree
from xml.parsers import expat


def read_tree(data: bytes) -> ElementTree.Element:
    """Return the root element of a document in UTF-8, without namespaces and attributes.

    Raise `ValueError` if it is no XML, or declares a document type. Such a declaration may have
    entities, which could expand to any size. `ElementTree.fromstring` would put the address of its
    namespace before the name of each element. With an address of a megabyte, that takes minutes.
    """
    # In another encoding than UTF-8, a declaration would not be found. UTF-16 has NULs.
    said = data.decode("utf-8-sig")
    if "<!DOCTYPE" in said or "\0" in said:
        raise ValueError("The document declares its type.")
    builder, parser = ElementTree.TreeBuilder(), expat.ParserCreate()

    def start(name: str, attributes: Mapping[str, str]) -> None:
        builder.start(name.rpartition(":")[2], {})

    parser.buffer_text = True
    parser.StartElementHandler = start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.data
    try:
        parser.Parse(said, True)
    except expat.ExpatError as error:
        raise ValueError(str(error)) from None
    return builder.close()
