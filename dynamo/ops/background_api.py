"""The API for listing and controlling background tasks across all processes of a host."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import attrs
import msgspec

from dynamo.api import node as api
from dynamo.api.model import TaskStatus, ThrottleStatus
from dynamo.errors import CallersFault, NotReady
from dynamo.http.request import Request
from dynamo.http.route_description import describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.background.runner import Runner
from dynamo.kernel.model.names import decode_path
from dynamo.ops.cluster.addressee import NODE_HEADER, OTHER_NODE, require_addressee
from dynamo.ops.processes import HostProcesses
from dynamo.rest.serving import serve
from dynamo.rest.write_headers import reject_unsupported_headers
from dynamo.text.phrases import format_names


class NoSuchTask(CallersFault):
    """An unknown task name."""

    code = "no_such_task"
    http_status = 404

    def __init__(self, name: str, task_names: tuple[str, ...]) -> None:
        super().__init__(
            f"There is no background task {name!r}. The tasks are: {', '.join(task_names)}."
        )


class _ProcessTasks(msgspec.Struct):
    """The background work of one process."""

    tasks: list[TaskStatus]
    admission: ThrottleStatus


_DESCRIBE_COMMAND = describe(
    "Node",
    balancing="once",
    path={"task": documented(str, "The name of a task in `/v1/background`.")},
    headers=NODE_HEADER,
    errors=(NoSuchTask, OTHER_NODE),
)


@attrs.define(eq=False, repr=False)
class BackgroundApi:
    """The routes below `/v1/background`."""

    runner: Runner
    processes: HostProcesses

    def __attrs_post_init__(self) -> None:
        runner = self.runner
        self.processes.topics["background"] = self._encode_task_report
        for command in (runner.pause, runner.hurry, runner.resume):
            self.processes.topics[command.__name__] = partial(self._run_command, command)

    app = ApiRoutes()

    @serve(app, api.list_tasks, ignores_query=True)
    @describe(
        "Node", needs="observe", balancing="repeat", headers=NODE_HEADER, errors=(OTHER_NODE,)
    )
    async def list_tasks(self, request: Request) -> api.BackgroundJson:
        require_addressee(request, self.processes.process_name)
        reports = _decode_reports(await self.processes.query_all("background"))
        by_task: dict[str, dict[str, TaskStatus]] = {}
        for process, work in reports.items():
            for task in work.tasks:
                by_task.setdefault(task.name, {})[process] = task
        lowest_budget = min(
            (work.admission for work in reports.values()), key=lambda throttle: throttle.share
        )
        tasks = [_task_json(statuses) for statuses in by_task.values()]
        return api.BackgroundJson(tasks, lowest_budget)

    @serve(app, api.pause_task)
    @_DESCRIBE_COMMAND
    async def pause_task(self, request: Request, task: str) -> api.TaskJson:
        return await self._send_command(request, "pause", task)

    @serve(app, api.hurry_task)
    @_DESCRIBE_COMMAND
    async def hurry_task(self, request: Request, task: str) -> api.TaskJson:
        return await self._send_command(request, "hurry", task)

    @serve(app, api.resume_task)
    @_DESCRIBE_COMMAND
    async def resume_task(self, request: Request, task: str) -> api.TaskJson:
        return await self._send_command(request, "resume", task)

    async def _send_command(
        self, request: Request, command: str, encoded_name: str
    ) -> api.TaskJson:
        """Pause, hurry or resume a task in all processes. Raise `NoSuchTask` if it is unknown."""
        reject_unsupported_headers(request.head.fields)
        require_addressee(request, self.processes.process_name)
        name = decode_path(encoded_name.encode())
        responses, unresponsive = await self.processes.command_all(command, name)
        if unresponsive:
            raise NotReady(
                "Not all processes of this node have confirmed the request: "
                f"{format_names(unresponsive)} did not respond. Send it again."
            )
        tasks = {
            process: msgspec.json.decode(body, type=TaskStatus)
            for process, body in responses.items()
        }
        return _task_json(tasks)

    async def _encode_task_report(self, _: str) -> bytes:
        tasks = [self.runner.status(name) for name in self.runner.names]
        return msgspec.json.encode(_ProcessTasks(tasks, self.runner.throttle_status()))

    async def _run_command(self, command: Callable[[str], None], name: str) -> bytes:
        if name not in self.runner.names:
            raise NoSuchTask(name, self.runner.names)
        command(name)
        return msgspec.json.encode(self.runner.status(name))


async def inherit_paused_tasks(runner: Runner, processes: HostProcesses) -> None:
    """At startup, pause the tasks that all other processes of the host have paused.

    This makes a pause survive the restart of a single process.
    """
    reports = _decode_reports(await processes.query_others("background"))
    paused_sets = [
        {task.name for task in report.tasks if task.state == "paused"}
        for report in reports.values()
    ]
    for name in runner.names:
        if paused_sets and all(name in names for names in paused_sets):
            runner.pause(name)


def _decode_reports(responses: Mapping[str, bytes]) -> dict[str, _ProcessTasks]:
    return {
        process: msgspec.json.decode(body, type=_ProcessTasks)
        for process, body in responses.items()
    }


def _task_json(by_process: Mapping[str, TaskStatus]) -> api.TaskJson:
    """Return a task's host-wide status, with a breakdown if there are several processes."""
    statuses = list(by_process.values())
    if len(statuses) == 1:
        return api.TaskJson(**msgspec.structs.asdict(statuses[0]))
    return api.TaskJson(
        **msgspec.structs.asdict(_merge_statuses(statuses)), processes=dict(by_process)
    )


def _merge_statuses(statuses: Sequence[TaskStatus]) -> TaskStatus:
    """Aggregate a task's status over all processes. It is paused only if paused in all."""
    states = {status.state for status in statuses}
    backlogs = [status.left for status in statuses if status.left is not None]
    estimates = [status.seconds_left for status in statuses if status.seconds_left is not None]
    return TaskStatus(
        statuses[0].name,
        "running" if "running" in states else "idle" if "idle" in states else "paused",
        sum(status.done for status in statuses),
        sum(backlogs) if backlogs else None,
        round(sum(status.rate for status in statuses), 3),
        max(estimates, default=None),
        max(status.guaranteed for status in statuses),
        any(status.hurried for status in statuses),
    )
