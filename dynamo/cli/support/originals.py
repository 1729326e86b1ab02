"""Finds the JSON from which a struct was decoded, so that --json prints all that a node sent."""

from typing import Any

import msgspec

from dynamo.client.calls import Answer
from dynamo.client.node_client import NodeClient


class Originals:
    """The JSON of the replies that a client gets. Further replies replace those that were read."""

    def __init__(self, client: NodeClient, *, is_needed: bool) -> None:
        self._answers: list[Answer[Any]] = []
        self._documents: dict[int, tuple[msgspec.Struct, dict[str, Any]]] = {}
        if is_needed:
            client.on_answer = self._answers.append

    def __call__(self, value: msgspec.Struct) -> dict[str, Any]:
        if self._answers:
            self._documents.clear()
            for answer in (answer for answer in self._answers if answer.is_decoded):
                self._index(answer.value, answer.json())
            self._answers.clear()
        return self._documents[id(value)][1]

    def _index(self, value: object, document: Any) -> None:
        if isinstance(value, list | tuple):
            for item, sent in zip(value, document or (), strict=True):
                self._index(item, sent)
        elif isinstance(value, msgspec.Struct) and document is not None:
            self._documents[id(value)] = value, document
            for name in document.keys() & value.__struct_fields__:
                self._index(getattr(value, name), document[name])
