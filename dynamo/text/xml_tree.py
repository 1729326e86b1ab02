"""Parses untrusted XML."""

from collections.abc import Mapping
from xml.etree import ElementTree
from xml.parsers import expat

from .decoding import decode_text


def parse_xml_tree(data: bytes) -> ElementTree.Element:
    """Parse a document, dropping namespaces and attributes.

    Raise `ValueError` for invalid XML or a DOCTYPE, whose entities could expand without bound.
    `ElementTree.fromstring` is avoided because it prefixes each tag with its namespace URI, which
    takes minutes for a megabyte-long URI.
    """
    # Search and parse the same decoded text, so that no encoding can hide a DOCTYPE.
    text = decode_text(data).lstrip()
    if "<!DOCTYPE" in text:
        raise ValueError("declares a document type; leave that out")
    builder = ElementTree.TreeBuilder()
    parser = expat.ParserCreate()

    def start_element(name: str, attributes: Mapping[str, str]) -> None:
        builder.start(name.rpartition(":")[2], {})

    parser.buffer_text = True
    parser.StartElementHandler = start_element
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.data
    try:
        parser.Parse(text, True)
    except expat.ExpatError as error:
        raise ValueError(f"is malformed ({error})") from None
    return builder.close()
