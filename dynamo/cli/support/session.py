"""The options that all subcommands share, and how they warn and ask for confirmation."""

import os
import re
import sys
from collections.abc import Callable, Sequence
from functools import cached_property, wraps
from string.templatelib import Template
from typing import Any

import click

from dynamo import api
from dynamo.client.calls import NodeAnswer
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.known_members import MemberCache, member_cache_file
from dynamo.client.login import Login, effective_login
from dynamo.client.network_errors import COMMAND_ADVICE, MEMBER_ADVICE, ErrorAdvice
from dynamo.client.node_client import READ_TIMEOUT_S, REAL_TIME, NodeClient, Timing
from dynamo.client.node_list import DEFAULT_NODE, NodeList, display_url, node_url
from dynamo.common.paths import exists
from dynamo.text.phrases import render_template

AUTHORITY_POLL_S = 0.5


class ReportingNodeList(NodeList):
    """Tells the user of each failover, unless `is_quiet`."""

    is_quiet = False

    def choose(self, candidates: Sequence[str]) -> str:
        previous = self.current_url
        url = super().choose(candidates)
        if url != previous and not self.is_quiet and (reason := self._failures.get(previous)):
            message = f"{display_url(previous)} {reason}. Using {display_url(url)} instead."
            click.echo(message, err=True)
        return url


class Session:
    """The global options and connection state of one CLI invocation."""

    def __init__(self, timing: Timing | None = None) -> None:
        self.node = os.environ.get("DYNAMO_NODE") or ""
        """The node address given by the user, or "" for the default."""

        self.as_json = False
        """True to print raw JSON responses."""

        self.timing = timing or REAL_TIME

    @cached_property
    def login(self) -> Login:
        """The user's credentials and the preferred node's URL."""
        login = effective_login(node_url(self.node) if self.node else "")
        return login._replace(node=login.node or node_url(DEFAULT_NODE))

    @cached_property
    def nodes(self) -> ReportingNodeList:
        return ReportingNodeList(
            self.login.node, MemberCache(member_cache_file()), self.timing.wall()
        )

    def wait_for_authority(self, timeout_s: float) -> None:
        """Wait for the file in DYNAMO_CA, which a new node writes only when it has started."""
        if "login" in vars(self):  # A login that was supplied does not read the file.
            return
        path = os.environ.get("DYNAMO_CA", "")
        deadline = self.timing.now() + timeout_s
        if path and not exists(path, if_unknown=True):
            click.echo("Waiting for a node to create the file that DYNAMO_CA names.", err=True)
            while not exists(path, if_unknown=True) and self.timing.now() < deadline:
                self.timing.sleep(AUTHORITY_POLL_S)

    def client(self, read_timeout_s: float = READ_TIMEOUT_S) -> NodeClient:
        """Return a client that fails over together with the session's other clients."""
        return self._client(self.nodes, read_timeout_s, COMMAND_ADVICE)

    def client_of(self, address: str, read_timeout_s: float = READ_TIMEOUT_S) -> NodeClient:
        """Return a client for one node, without failover."""
        scheme = self.login.node.partition("://")[0]
        member = ReportingNodeList(f"{scheme}://{address}", None)
        member.cluster_host = self.nodes.cluster_host
        if scheme == "https" and self.nodes.has_responded:
            member.cluster_ca = self._cluster_ca
        return self._client(member, read_timeout_s, MEMBER_ADVICE)

    def client_of_member(self, address: str, read_timeout_s: float = READ_TIMEOUT_S) -> NodeClient:
        """Return a client for an advertised address, which may lead elsewhere from this machine."""
        client = self.client_of(address, read_timeout_s)
        client.nodes.adopt_cluster(self.nodes)
        return client

    @cached_property
    def _cluster_ca(self) -> str:
        """The nodes' CA, read over a verified connection. A load balancer may have another one."""
        try:
            return str(self.client().call_once(api.secret.get_ca()).value.ca)
        except OSError, Failure:
            return ""  # The user's own CA may be enough.

    def _client(self, nodes: NodeList, read_timeout_s: float, advice: ErrorAdvice) -> NodeClient:
        return NodeClient(
            nodes,
            self.timing,
            self.login,
            keep_errors=self.as_json,
            read_timeout_s=read_timeout_s,
            advice=advice,
        )

    def print_response(self, response: NodeAnswer) -> None:
        """Print the raw response body."""
        if response.body:
            click.echo(response.body)

    def report_result(self, response: NodeAnswer, message: str | Template) -> None:
        """With --json, print the response. Always print `message` on stderr, as it may warn."""
        if self.as_json:
            self.print_response(response)
        if message:
            click.echo(render_template(message), err=True)


def with_cluster(subcommand: Callable[..., Any]) -> Callable[..., Any]:
    """Add --node and --json to a subcommand, and pass the session as its first argument."""

    @click.option("--json", "as_json", is_flag=True, help="Print the node's raw JSON response.")
    @click.option(
        "--node", metavar="URL", help="The node to connect to, such as n1.example.com:8001."
    )
    @click.pass_context
    @wraps(subcommand)
    def run_with_session(
        ctx: click.Context, /, node: str | None, as_json: bool, **options: Any
    ) -> Any:
        session = ctx.ensure_object(Session)
        session.node = node or session.node
        session.as_json = as_json
        return subcommand(session, **options)

    return run_with_session


with_yes_option = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")


def warn(warning: str | Template) -> None:
    """Print a warning on stderr. Neither --yes nor --json suppresses it."""
    click.echo(f"Warning: {render_template(warning)}", err=True)


def confirm_or_warn(warning: str | Template, yes: bool = False) -> None:
    """Ask on a terminal, and only warn a script. For commands that scripts run without --yes."""
    if not yes and sys.stdin.isatty() and sys.stderr.isatty():
        click.confirm(f"{render_template(warning)} Continue?", abort=True, err=True)
    else:
        warn(warning)


def confirm(prompt: str | Template, yes: bool, *, is_warning: bool = False) -> None:
    """Prompt for confirmation, and raise unless the user agrees.

    `yes` skips the prompt. Its text is still printed if it has several sentences or
    `is_warning` is set.
    """
    prompt = render_template(prompt)
    if yes:
        if is_warning or re.search(r"[.?!]\s|\n", prompt):
            question = prompt.removesuffix(" Go on?").removesuffix(" Continue?")
            warn(t"{question:lines} Confirmed by --yes.")
        return
    if not sys.stdin.isatty():
        message = f"{prompt} Cannot prompt without a terminal. If you are sure, add --yes."
        raise Failure(message, EXIT_USAGE, subject="yes")
    click.confirm(prompt, abort=True, err=True)
