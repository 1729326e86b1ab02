"""A worker's end of the pipes to its supervisor."""

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import NoReturn

from dynamo.features.multicore import supervisor_codec
from dynamo.features.multicore.supervisor_messages import REPORTS, CannotStart, Order, Report


class SupervisorLink:
    """Decodes commands, and sends reports."""

    def __init__(self) -> None:
        self._frames = supervisor_codec.FrameReader()

    def feed(self, data: bytes) -> Iterator[Order]:
        """Buffer data, and yield each complete command. Exit if the supervisor is incompatible."""
        for content in self._frames.feed(data):
            try:
                command = supervisor_codec.decode(content)
            except supervisor_codec.IncompatibleMessage as error:
                self.refuse_start(str(error))
            if command is not None:
                yield command

    def report(self, report: Report) -> None:
        unsent = memoryview(supervisor_codec.frame(supervisor_codec.encode(report)))
        with suppress(BrokenPipeError):  # The supervisor has exited, and this process will follow.
            while unsent:
                unsent = unsent[os.write(REPORTS, unsent) :]

    def refuse_start(self, reason: str) -> NoReturn:
        """Report a startup failure, and exit."""
        self.report(CannotStart(reason))
        os._exit(1)
