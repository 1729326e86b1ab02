"""Patches a mutant into the code of the current process, and removes it again.

A mutant consists of edits. Each replaces a text in the source of one function of `dynamo`. The text
must occur exactly once. So if the code has changed, the mutant fails with `SeamMoved` instead of
doing nothing.

The edited function is compiled with the globals of its own module. It replaces the original in all
modules of `dynamo` that have imported it. Afterwards the original object is put back.
"""

import functools
import importlib
import inspect
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import attrs

ORACLE = "sim.oracle"
"""Calls from this package use the unchanged code."""


class SeamMoved(Exception):
    """The text that a mutant replaces is not in the code exactly once."""


@attrs.frozen
class Edit:
    """A change of one text in one function."""

    where: str
    """The function, as "module:function" or "module:Class.method"."""
    old: str
    """The text to replace, indented as if the function began at the left margin."""
    new: str

    def place(self) -> tuple[Any, str]:
        """Return the class or module that has the function, and the function's name there."""
        module, _, path = self.where.partition(":")
        owner: Any = importlib.import_module(module)
        *outer, name = path.split(".")
        for part in outer:
            owner = getattr(owner, part)
        if name not in vars(owner):
            raise SeamMoved(f"{self.where} does not exist")
        return owner, name

    def edited(self, source: str) -> str:
        """Return the function's source with this change."""
        if source.count(self.old) != 1:
            found = source.count(self.old)
            raise SeamMoved(f"{self.where} contains {self.old.strip()!r} {found} times, not once")
        return source.replace(self.old, self.new)


@attrs.frozen
class Mutant:
    """A small bug that can be patched into the code."""

    name: str
    breaks: str
    """A sentence that describes the wrong behaviour."""
    invariants: tuple[str, ...]
    """The invariants that the mutant is expected to violate, such as "I1"."""
    edits: tuple[Edit, ...]


@contextmanager
def applied(mutant: Mutant) -> Iterator[None]:
    """Patch a mutant into `dynamo` while the context is open.

    Create all objects inside the context. Older ones may keep bound methods of the original code.
    Raises `SeamMoved` if the code does not match, and then changes nothing.
    """
    with ExitStack() as stack:
        by_place: dict[str, list[Edit]] = {}
        for edit in mutant.edits:
            by_place.setdefault(edit.where, []).append(edit)
        for edits in by_place.values():
            stack.enter_context(_replaced(edits))
        yield


@contextmanager
def _replaced(edits: list[Edit]) -> Iterator[None]:
    owner, name = edits[0].place()
    original = vars(owner)[name]
    faulty = _guarded(original, _compiled(owner, name, original, edits))
    if inspect.ismodule(owner):
        _rebind(original, faulty, name)
    else:
        setattr(owner, name, faulty)
    try:
        yield
    finally:
        if inspect.ismodule(owner):
            _rebind(faulty, original, name)
        else:
            setattr(owner, name, original)


def _compiled(owner: Any, name: str, original: Any, edits: list[Edit]) -> Any:
    function: Any = original.fget if isinstance(original, property) else inspect.unwrap(original)
    source = textwrap.dedent(inspect.getsource(function))
    for edit in edits:
        source = edit.edited(source)
    made: dict[str, Any] = {}
    exec(compile(source, f"<mutant of {edits[0].where}>", "exec"), function.__globals__, made)
    return made[name]


def _guarded(original: Any, faulty: Any) -> Any:
    """Return a function that behaves correctly for the oracle, and is faulty for all other callers.

    The oracle uses some functions of the node to compute what is right. With the same bug, it would
    not notice the mutant.
    """
    if isinstance(original, property):
        return property(_guarded(original.fget, faulty.fget))

    @functools.wraps(original)
    def either(*arguments: Any, **named: Any) -> Any:
        caller = inspect.currentframe().f_back.f_globals["__name__"]
        return (original if caller.startswith(ORACLE) else faulty)(*arguments, **named)

    return either


def _rebind(was: Any, now: Any, name: str) -> None:
    """Replace a function in its own module and in all others that have imported it."""
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] in ("dynamo", "sim") and vars(module).get(name) is was:
            setattr(module, name, now)
