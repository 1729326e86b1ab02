"""The background tasks of a host. An order concerns all of its processes.

GET /v1/background                  the background tasks, and the share of time that they get
POST /v1/background/{task}/pause    stop a task until it is resumed or the node restarts
POST /v1/background/{task}/hurry    run a task without pauses until its work is done
POST /v1/background/{task}/resume   let a paused or hurried task run normally again
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import attrs
import msgspec

from dynamo.api.hosts.processes import OwnProcesses
from dynamo.api.parameters import NO_PARAMETERS, read_query
from dynamo.api.server.errors import Answer, NoSuchTask, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.api.write_headers import refuse_unheeded
from dynamo.background.runner import Runner, TaskStatus, ThrottleStatus
from dynamo.core.phrases import spoken_names
from dynamo.core.versions.names import decode_path
from dynamo.errors import NotReady


class _Work(msgspec.Struct):
    """The background work of one process."""

    tasks: list[TaskStatus]
    admission: ThrottleStatus


@attrs.define(eq=False)
class BackgroundApi:
    """The routes below `/v1/background`."""

    runner: Runner
    processes: OwnProcesses

    def __attrs_post_init__(self) -> None:
        runner = self.runner
        self.processes.answer("background", self._tell_work)
        for order in (runner.pause, runner.hurry, runner.resume):
            self.processes.answer(order.__name__, partial(self._obey, order))

    app = ApiRoutes()

    @app.route("/v1/background", methods=["GET"])
    async def background(self, request: Request) -> Answer:
        works = _read_works(await self.processes.ask_all("background"))
        by_task: dict[str, dict[str, TaskStatus]] = {}
        for process, work in works.items():
            for task in work.tasks:
                by_task.setdefault(task.name, {})[process] = task
        tightest = min((work.admission for work in works.values()), key=lambda each: each.share)
        tasks = [_task_json(each) for each in by_task.values()]
        return json_answer({"tasks": tasks, "admission": tightest})

    @app.route("/v1/background/<task>/pause", methods=["POST"])
    async def pause(self, request: Request, task: str) -> Answer:
        return await self._order(request, "pause", task)

    @app.route("/v1/background/<task>/hurry", methods=["POST"])
    async def hurry(self, request: Request, task: str) -> Answer:
        return await self._order(request, "hurry", task)

    @app.route("/v1/background/<task>/resume", methods=["POST"])
    async def resume(self, request: Request, task: str) -> Answer:
        return await self._order(request, "resume", task)

    async def _order(self, request: Request, order: str, encoded: str) -> Answer:
        """Give an order about a task to all processes. Raise `NoSuchTask` if there is none."""
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        name = decode_path(encoded.encode())
        answers, silent = await self.processes.order_all(order, name)
        if silent:
            raise NotReady(
                f"Not all processes of this node have confirmed the order: {spoken_names(silent)} "
                "did not answer. Send it again."
            )
        tasks = {who: msgspec.json.decode(body, type=TaskStatus) for who, body in answers.items()}
        return json_answer(_task_json(tasks))

    async def _tell_work(self, _: str) -> bytes:
        tasks = [self.runner.status(name) for name in self.runner.names]
        return msgspec.json.encode(_Work(tasks, self.runner.throttle_status()))

    async def _obey(self, order: Callable[[str], None], name: str) -> bytes:
        if name not in self.runner.names:
            raise NoSuchTask(name, self.runner.names)
        order(name)
        return msgspec.json.encode(self.runner.status(name))


async def adopt_pauses(runner: Runner, processes: OwnProcesses) -> None:
    """Pause what all other processes have paused. Call this once after a start.

    A pause lasts until the whole node restarts, also if one of its processes does.
    """
    works = _read_works(await processes.ask(processes.others(), "background"))
    paused = [{task.name for task in w.tasks if task.state == "paused"} for w in works.values()]
    for name in runner.names:
        if paused and all(name in names for names in paused):
            runner.pause(name)


def _read_works(answers: Mapping[str, bytes]) -> dict[str, _Work]:
    return {who: msgspec.json.decode(body, type=_Work) for who, body in answers.items()}


def _task_json(by_process: Mapping[str, TaskStatus]) -> dict[str, Any]:
    """Return a task of the host. With several processes, `processes` has the part of each."""
    parts = list(by_process.values())
    if len(parts) == 1:
        return attrs.asdict(parts[0])
    details = {who: attrs.asdict(part) for who, part in by_process.items()}
    return {**attrs.asdict(_add_up(parts)), "processes": details}


def _add_up(parts: Sequence[TaskStatus]) -> TaskStatus:
    """Return a task as if one process did all of it. It is paused only if all have paused it."""
    states = {part.state for part in parts}
    left = [part.left for part in parts if part.left is not None]
    ends = [part.seconds_left for part in parts if part.seconds_left is not None]
    return TaskStatus(
        parts[0].name,
        "running" if "running" in states else "idle" if "idle" in states else "paused",
        sum(part.done for part in parts),
        sum(left) if left else None,
        round(sum(part.rate for part in parts), 3),
        max(ends, default=None),
        max(part.guaranteed for part in parts),
        any(part.hurried for part in parts),
    )
