"""Reads XML that strangers have written."""

from __future__ import annotations

from collections.abc import Mapping
from xml.etree import ElementTree
from xml.parsers import expat

from dynamo.text.decoding import decode_text


def read_tree(data: bytes) -> ElementTree.Element:
    """Return the root element of a document, without namespaces and attributes.

    Raise `ValueError` if it is no XML, or declares a document type. Such a declaration may have
    entities, which could expand to any size. `ElementTree.fromstring` would put the address of its
    namespace before the name of each element. With an address of a megabyte, that takes minutes.
    """
    # The parser gets the very text that was searched, so no encoding can hide a declaration.
    said = decode_text(data).lstrip()
    if "<!DOCTYPE" in said:
        raise ValueError("declares a document type; leave that out")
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
        raise ValueError(f"is malformed ({error})") from None
    return builder.close()
