"""The errors of the client and the command line, each with its exit status."""

import sys
from string.templatelib import Template
from typing import IO

from ..text.phrases import render_template

EXIT_FAILURE = 1
EXIT_USAGE = 2
EXIT_NOT_FOUND = 3
EXIT_DENIED = 4
EXIT_TEMPFAIL = 75
"""The status `EX_TEMPFAIL` of sysexits.h."""

EXIT_WARNING = 10
EXIT_CRITICAL = 11

EXIT_STATUSES = {
    400: EXIT_USAGE,
    401: EXIT_DENIED,
    403: EXIT_DENIED,
    404: EXIT_NOT_FOUND,
    503: EXIT_TEMPFAIL,
}
"""Exit statuses by HTTP status. All other errors are `EXIT_FAILURE`."""


class Failure(Exception):
    """The reason why a request or a command has failed, in one sentence."""

    def __init__(
        self,
        message: str | Template,
        exit_code: int = EXIT_FAILURE,
        code: str = "",
        *,
        subject: str = "",
        document: bytes = b"",
        ends_all: bool = False,
        is_outcome_unknown: bool = False,
    ) -> None:
        """`code` and `subject` are those of the API, and `document` the raw response to print.
        `ends_all` aborts a multi-file operation. `is_outcome_unknown` means that a change may have
        taken effect despite the error."""
        self.message = render_template(message)
        super().__init__(self.message)
        self.exit_code = exit_code
        self.code = code
        self.subject = subject
        self.document = document
        self.ends_all = ends_all
        self.is_outcome_unknown = is_outcome_unknown

    @property
    def is_temporary(self) -> bool:
        """True if the cluster is unreachable or busy, so that a later attempt may succeed."""
        return self.exit_code == EXIT_TEMPFAIL or self.code == "unreachable"

    @property
    def is_refusal(self) -> bool:
        """True if the node knows the client, and only this request lacks a permission."""
        return self.code == "access_denied"

    def add_advice(self, advice: str | Template) -> None:
        """Append a sentence to the message."""
        self.message += f" {render_template(advice)}"

    def format_message(self) -> str:
        return self.message

    def show(self, file: IO[str] | None = None) -> None:
        """Print any response to standard output, and the message to `file` or standard error."""
        if self.document:
            sys.stdout.write(self.document.decode(errors="replace") + "\n")
        (file or sys.stderr).write(self.message + "\n")

    def __str__(self) -> str:
        return self.message
