"""A webhook for tests with real nodes."""

import json
from typing import Any
from urllib.parse import unquote_plus

from twisted.web.resource import Resource


class Webhook(Resource):
    """A receiver that notes the last event of each file."""

    isLeaf = True

    def __init__(self) -> None:
        super().__init__()
        self.is_up = True
        self.told: dict[str, tuple[str, bool]] = {}
        """The sequencer, and whether the file is there."""

    def render_POST(self, request: Any) -> bytes:
        if not self.is_up:
            request.setResponseCode(503)
            return b""
        for record in json.load(request.content)["Records"]:
            file = record["s3"]["object"]
            key, state = unquote_plus(file["key"]), (file["sequencer"], "eTag" in file)
            self.told[key] = max(state, self.told.get(key, state))
        return b""
