"""The demo's interactive terminal session. Without a terminal, events are only printed."""

import os
import signal
from collections.abc import Awaitable, Callable, Sequence

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from dynamo.demo.client import DemoClient
from dynamo.demo.cluster import DemoCluster
from dynamo.demo.events import EventPoller
from dynamo.demo.keyboard import KeyboardReader
from dynamo.demo.output import ConsolePrinter
from dynamo.demo.processes import KILLED, NodeProcess
from dynamo.demo.samples import GALAXY
from dynamo.demo.status import DemoStatus, status_lines
from dynamo.demo.traffic import TrafficGenerator
from dynamo.errors import DynamoError, OperationRefused
from dynamo.runtime.node_reactor import IRealReactor

REFRESH_SECONDS = 0.5
PROBLEMS_SECONDS = 2.0
"""The timeout for `/v1/problems`."""

FAILURES_SECONDS = 5.0
"""The minimum interval between failure messages."""

LOG_LINES = 5
"""Lines that the key l shows of each node's log."""

HELP = """\
  k  kills a node, as a power cut would. The others store hints for it.
  f  freezes a node: its connections stay open and get no answer.
  b  changes a byte on a node's disk. The node notices it and repairs the file.
  a  adds a node, which takes over its share of the files.
  s  starts killed nodes again, and resumes frozen ones.
  l  shows the end of each node's log.
  q  stops all nodes. Their data is kept for the next run."""


class DemoSession:
    """The session of one run of the demo. Call `close` at its end, also after an error."""

    def __init__(
        self,
        reactor: IRealReactor,
        screen: ConsolePrinter,
        cluster: DemoCluster,
        traffic: TrafficGenerator,
        client: DemoClient,
    ) -> None:
        self._reactor = reactor
        self._screen = screen
        self._cluster = cluster
        self._traffic = traffic
        self._client = client
        self.url = ""
        """Address of the demo's page, "" until `begin`."""
        self._keyboard = KeyboardReader(reactor, 0, self.handle_key)
        self._refresh = LoopingCall(self._redraw)
        self._refresh.clock = reactor
        self._remarks: dict[str, str] = {}
        self._outage_impact = ""
        self._is_fetching = False
        self._failures = 0
        """The number of failures that were not printed."""
        self._failure_reported_at = float("-inf")
        self._down_since: dict[str, float] = {}
        """The time at which each down node was killed or paused."""
        self._recovered_nodes: set[str] = set()
        """The nodes that were down and have returned."""
        self._key_to_confirm = ""
        """The key that must be pressed again to confirm a fault that loses the write quorum."""
        self._event_poller = EventPoller(
            reactor, client, cluster, self._recovered_nodes, screen.step
        )
        cluster.watch(self._node_changed)

    def open(self) -> None:
        """Take over the terminal, if there is one."""
        if self._screen.is_live:
            signal.signal(signal.SIGTSTP, lambda *_: self._reactor.callFromThread(self._suspend))
            self._refresh.start(REFRESH_SECONDS)

    def begin(self, url: str) -> None:
        """Enable fault injection. `url` is the address of the demo's console."""
        self.url = url
        self._event_poller.start()

    def close(self) -> None:
        """Restore the terminal. This may be called at any time."""
        self._event_poller.stop()
        if self._refresh.running:
            self._refresh.stop()
        self._keyboard.close()
        self._screen.hide()

    def _redraw(self) -> None:
        """Redraw the status block, unless the demo is in the background."""
        if not self._keyboard.is_foreground():
            self._keyboard.close()
            self._screen.hide()
            return
        self._keyboard.open()
        if self.url and not self._is_fetching:
            Deferred.fromCoroutine(self._fetch_problems())
        status = DemoStatus(
            url=self.url,
            nodes=self._cluster.nodes,
            remarks=self._remarks,
            outage_impact=self._outage_impact,
            per_second=self._traffic.per_second(),
            failed=self._traffic.failed,
        )
        self._screen.show(status_lines(status, self._reactor.seconds(), self._screen.width))

    def _suspend(self) -> None:
        """Suspend this process on Ctrl-Z. The nodes keep running."""
        self._keyboard.close()
        self._screen.hide()
        self._screen.plain("The nodes keep running. To get back to the demo: fg")
        os.kill(os.getpid(), signal.SIGSTOP)
        # Execution resumes here after `fg` or `bg`. The next refresh detects which.

    async def _fetch_problems(self) -> None:
        """Fetch the problems about down nodes and unavailable files."""
        running_nodes = self._cluster.running()
        if len(running_nodes) == len(self._cluster.nodes) or not running_nodes:
            self._remarks = {}
            self._outage_impact = "" if running_nodes else "No node is running."
            return
        self._is_fetching = True
        try:
            url = f"{running_nodes[0].url}/v1/problems"
            response = await self._client.request("GET", url, timeout_s=PROBLEMS_SECONDS)
        finally:
            self._is_fetching = False
        if response.ok:
            problems = response.field("problems")
            self._remarks = {
                problem["about"]: problem["means"]
                for problem in problems
                if problem["code"] == "node_away"
            }
            self._outage_impact = next(
                (problem["means"] for problem in problems if problem["severity"] == "bad"), ""
            )

    def handle_key(self, key: str) -> None:
        """Handle a key press. Until the nodes are up, only q works."""
        if key in "qQ":
            self._reactor.stop()
        elif self.url and (action := self._actions().get(key.lower())):
            Deferred.fromCoroutine(self._run_action(action))

    def _actions(self) -> dict[str, Callable[[], Awaitable[object]]]:
        return {
            "k": lambda: self._cluster.kill(self._next_victim("k")),
            "f": lambda: self._cluster.freeze(self._next_victim("f")),
            "b": self._corrupt_picture,
            "a": self._cluster.add,
            "s": self._start_all,
            "l": self._print_logs,
            "h": self._print_help,
            "?": self._print_help,
        }

    async def _run_action(self, action: Callable[[], Awaitable[object]]) -> None:
        try:
            await action()
        except DynamoError as error:
            self._screen.note(str(error))
        self._redraw()

    def _require_running_nodes(self) -> list[NodeProcess]:
        """Return the running nodes. Raise `OperationRefused` if there are none."""
        running_nodes = self._cluster.running()
        if not running_nodes:
            raise OperationRefused("none_running", "No node is running. Press s to start them.")
        return running_nodes

    def _next_victim(self, key: str) -> NodeProcess:
        """Return the running node that a fault hits next. The first node is hit last.

        If too few nodes would be left to store a file, the user must press the key twice.
        """
        *survivors, victim = self._require_running_nodes()
        needed = self._cluster.write_quorum
        if len(survivors) < needed and self._key_to_confirm != key:
            self._key_to_confirm = key
            raise OperationRefused(
                "too_few_left",
                f"Without {victim.name}, {_describe_survivors(survivors)} left, and a write needs "
                f"{needed}. s starts the others again. To see requests fail, press {key} once "
                "more.",
            )
        return victim

    async def _corrupt_picture(self) -> None:
        """Corrupt the sample image on the last node that has a replica."""
        running_nodes = self._require_running_nodes()
        holders = [node for node in running_nodes if self._cluster.find_sample_image_chunk(node)]
        await self._cluster.flip((holders or running_nodes)[-1])

    async def _start_all(self) -> None:
        """Start all nodes that have ended, and thaw the frozen ones."""
        if all(node.is_alive and not node.frozen for node in self._cluster.nodes):
            raise OperationRefused("running", "All nodes are running.")
        for node in self._cluster.nodes:
            if node.frozen:
                await self._cluster.thaw(node)
            elif not node.is_alive:
                await self._cluster.start(node)

    async def _print_help(self) -> None:
        self._screen.plain(HELP)

    async def _print_logs(self) -> None:
        for node in self._cluster.nodes:
            self._screen.plain(f"{node.log}:")
            for line in node.last_lines(LOG_LINES):
                self._screen.plain(f"  {line}")

    def _node_changed(self, node: NodeProcess, event: str) -> None:
        """Print what has happened to a node, unless the demo itself is starting or stopping it."""
        if self._cluster.stopping or not self.url:
            return
        if event in ("ready", "thawed"):
            self._announce_ready(node)
        else:
            if event not in ("started", "damaged"):
                self._down_since.setdefault(node.name, self._reactor.seconds())
            self._screen.note(f"{node.name} {_describe_event(node, event)}")
        if self._refresh.running:
            self._redraw()

    def _announce_ready(self, node: NodeProcess) -> None:
        """Print that a node is back, or that a new one is ready."""
        self._key_to_confirm = ""
        down_since = self._down_since.pop(node.name, None)
        if down_since is None:
            self._screen.step(f"{node.name} is ready")
            return
        self._recovered_nodes.add(node.name)
        self._screen.step(f"{node.name} is back after {self._reactor.seconds() - down_since:.0f} s")

    def report_file_failure(self, reason: str) -> None:
        """Print a failed read or write, with rate limiting."""
        self._failures += 1
        now = self._reactor.seconds()
        if now - self._failure_reported_at >= FAILURES_SECONDS:
            suppressed_note = f" Further failures since the last report: {self._failures - 1}."
            self._screen.fault(reason + (suppressed_note if self._failures > 1 else ""))
            self._failures = 0
            self._failure_reported_at = now


def _describe_event(node: NodeProcess, event: str) -> str:
    """Describe a node event, such as "was killed"."""
    if event == "started":
        return f"starts, pid {node.pid}, log {node.log}"
    if event == "frozen":
        return "is frozen. Its connections stay open and get no answer."
    if event == "damaged":
        return f"now has a corrupt byte in its replica of {GALAXY}"
    return "was killed" if event == KILLED else f"exited ({event})"


def _describe_survivors(nodes: Sequence[NodeProcess]) -> str:
    if not nodes:
        return "no node is"
    return f"only {nodes[0].name} is" if len(nodes) == 1 else f"only {len(nodes)} nodes are"
