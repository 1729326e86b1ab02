"""Minimizes a failing plan by delta debugging (Zeller & Hildebrandt, IEEE TSE 2002).

It repeatedly removes faults and operations and shortens durations while the plan still fails,
within a budget of runs. The result may not be minimal: each removal also changes the network's
random behavior, which can hide the failure.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import attrs
import msgspec

from sim.world.plan import Operation, Plan, PlannedFault

TAIL_S = 2.0
"""Seconds that a shortened plan lasts after its last event."""

FAULT_MIN_S = 0.05
"""Fault durations are not halved below this value."""


class BudgetExhausted(Exception):
    """The shrinker's budget of runs or time is exhausted."""


@attrs.define(eq=False, repr=False)
class PlanShrinker:
    _still_fails: Callable[[Plan], bool]
    """Runs a plan. It is called at most `runs_max` times, and not after `is_expired()` is true."""
    _runs_max: int
    _is_expired: Callable[[], bool] = lambda: False
    _on_progress: Callable[[Plan], object] = lambda plan: None
    """Is called with each smaller plan."""
    runs: int = attrs.field(default=0, init=False)
    smallest_plan: Plan | None = attrs.field(default=None, init=False)
    """The smallest failing plan so far."""

    def shrink(self, plan: Plan) -> Plan:
        """Return the smallest failing plan that was found. `plan` itself must fail."""
        self.smallest_plan = plan
        reducers = (
            partial(self._remove_events, "faults"),
            partial(self._remove_events, "operations"),
            self._shorten_durations,
        )
        try:
            while True:
                previous_plan = self.smallest_plan
                for reducer in reducers:
                    for smaller_plan in reducer(self.smallest_plan):
                        self.smallest_plan = smaller_plan
                        self._on_progress(smaller_plan)
                if self.smallest_plan == previous_plan:
                    break
        except BudgetExhausted:
            pass
        return self.smallest_plan

    def _try_plan(self, plan: Plan) -> bool:
        if self.runs >= self._runs_max or self._is_expired():
            raise BudgetExhausted
        self.runs += 1
        return self._still_fails(plan)

    def _remove_events(self, field: str, plan: Plan) -> Iterator[Plan]:
        def with_events(events: Sequence[Any]) -> Plan:
            changes: dict[str, Any] = {field: tuple(events)}
            return attrs.evolve(plan, **changes)

        events = getattr(plan, field)
        subsets = failing_subsets(events, lambda subset: self._try_plan(with_events(subset)))
        return map(with_events, subsets)

    def _shorten_durations(self, plan: Plan) -> Iterator[Plan]:
        for number in range(len(plan.faults)):
            while plan.faults[number].seconds / 2 >= FAULT_MIN_S:
                fault = plan.faults[number]
                shorter_fault = attrs.evolve(fault, seconds=round(fault.seconds / 2, 3))
                faults = (*plan.faults[:number], shorter_fault, *plan.faults[number + 1 :])
                smaller_plan = attrs.evolve(plan, faults=faults)
                if not self._try_plan(smaller_plan):
                    break
                plan = smaller_plan
                yield plan
        end_times = [fault.at + fault.seconds for fault in plan.faults]
        last_event_at = max(
            [*end_times, *(operation.at for operation in plan.operations)], default=0.0
        )
        truncated_plan = attrs.evolve(plan, seconds=round(last_event_at + TAIL_S, 3))
        if truncated_plan.seconds < plan.seconds and self._try_plan(truncated_plan):
            yield truncated_plan


def failing_subsets[T](
    items: Sequence[T], still_fails: Callable[[Sequence[T]], bool]
) -> Iterator[Sequence[T]]:
    """Yield shrinking subsets of `items` that still fail (ddmin). The last one is 1-minimal."""
    items = list(items)
    parts = 1
    while items:
        size = -(-len(items) // parts)
        for start in range(0, len(items), size):
            complement = items[:start] + items[start + size :]
            if still_fails(complement):
                items = complement
                parts = max(parts - 1, 1)
                yield items
                break
        else:
            if size == 1:
                return
            parts = min(parts * 2, len(items))


def plan_to_json(plan: Plan) -> bytes:
    return msgspec.json.format(msgspec.json.encode(plan), indent=1)


def plan_from_json(data: bytes) -> Plan:
    """Parse a saved plan. Raise `ValueError` if it is invalid."""
    return msgspec.json.decode(data, type=Plan)


def format_plan(plan: Plan) -> list[str]:
    """Format a plan as a chronological list of lines."""
    lines = [(fault.at, _format_fault(fault)) for fault in plan.faults]
    lines += [(operation.at, _format_operation(operation)) for operation in plan.operations]
    heading = f"seed {plan.seed}: {plan.size} nodes, {plan.clients} clients, {plan.seconds:g} s"
    return [heading, *(f"{at:8.3f} {text}" for at, text in sorted(lines, key=lambda line: line[0]))]


def _format_fault(fault: PlannedFault) -> str:
    duration = f" for {fault.seconds:g} s" if fault.seconds else ""
    return f"{fault.kind} {', '.join(fault.targets)} {fault.amount:g}{duration}"


def _format_operation(operation: Operation) -> str:
    details = [f"{operation.size} B"] if operation.size else []
    details += ["with context"] if operation.seen else []
    details += [f"{name}={value}" for name, value in operation.options.items()]
    details += [f"times out after {operation.patience:g} s"] if operation.patience else []
    details += [f"retries at {operation.again}"] if operation.again else []
    target = f"{operation.bucket}/{operation.key}" if operation.key else operation.bucket
    summary = f"c{operation.client + 1} {operation.kind} {target} at {operation.entry}"
    return f"{summary} ({', '.join(details)})" if details else summary
