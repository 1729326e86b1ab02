"""A worker's end of the pipes to its supervisor."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import NoReturn

from dynamo.features.multicore import supervisor_codec, supervisor_pickles
from dynamo.features.multicore.supervisor_messages import REPORTS, CannotStart, Order, Report


class SupervisorLink:
    """Decodes commands, and sends reports in the encoding that the supervisor uses."""

    def __init__(self) -> None:
        self._frames = supervisor_codec.FrameReader()
        self._uses_pickle = False

    def feed(self, data: bytes) -> Iterator[Order]:
        """Buffer data, and yield each complete command. Exit if the supervisor is incompatible."""
        for content in self._frames.feed(data):
            self._uses_pickle = supervisor_pickles.is_pickle(content)
            decode = supervisor_pickles.decode if self._uses_pickle else supervisor_codec.decode
            try:
                command = decode(content)
            except supervisor_codec.IncompatibleMessage as error:
                self.refuse_start(str(error))
            if command is not None:
                yield command

    def report(self, report: Report) -> None:
        encode = supervisor_pickles.encode if self._uses_pickle else supervisor_codec.encode
        unsent = memoryview(supervisor_codec.frame(encode(report)))
        with suppress(BrokenPipeError):  # The supervisor has exited, and this process will follow.
            while unsent:
                unsent = unsent[os.write(REPORTS, unsent) :]

    def refuse_start(self, reason: str) -> NoReturn:
        """Report a startup failure, and exit."""
        self.report(CannotStart(reason))
        os._exit(1)
