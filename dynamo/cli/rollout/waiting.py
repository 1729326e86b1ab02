"""The retries of a job, and the commands in its log."""

import re
from collections.abc import Callable

import attrs
import click

from dynamo.client.failure import EXIT_TEMPFAIL, Failure
from dynamo.client.node_client import Timing

POLL_S = 2.0
REPORT_INTERVAL_S = 10.0
"""The minimum interval between progress lines."""


@attrs.define
class Waiter:
    """Repeats the steps of a job. Its messages are read where `kubectl` is, and no `dynamo`."""

    timing: Timing
    namespace: str
    pod: str
    """The pod in which the reader should run commands."""

    def retry[T](self, step: Callable[[], T], timeout_s: float, timeout_message: str) -> T:
        """Run a step again while it raises `EXIT_TEMPFAIL`, and print the reasons."""
        deadline = self.timing.now() + timeout_s
        reported_reason = ""
        next_report_at = self.timing.now()
        while True:
            try:
                return step()
            except Failure as failure:
                reason = self.qualify_commands(failure.message)
                if failure.exit_code != EXIT_TEMPFAIL:
                    raise Failure(reason, failure.exit_code) from None
                if self.timing.now() >= deadline:
                    raise Failure(t"{reason} {self.qualify_commands(timeout_message)}") from None
                if reason != reported_reason and self.timing.now() >= next_report_at:
                    reported_reason = reason
                    next_report_at = self.timing.now() + REPORT_INTERVAL_S
                    click.echo(f"Waiting. {reason}")
            self.timing.sleep(POLL_S)

    def qualify_commands(self, message: str) -> str:
        """Give each quoted command the namespace, and each `dynamo` command a pod."""
        message = re.sub(r"`(?=dynamo )", f"`kubectl exec -it {self.pod} -- ", message)
        return message.replace("`kubectl ", f"`kubectl -n {self.namespace} ")
