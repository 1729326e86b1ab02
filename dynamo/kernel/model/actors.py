"""Actor ids: the identities under which nodes appear in vector clocks.

An id is the node name followed by up to three numbers: disk, epoch and reservation slot, as in
`n1~2~3~4`. Trailing first values are omitted, so an id may be just `n1`.

A node with an empty data directory cannot always learn which ids it used before, so its epochs
start at a random base. Responses to clients omit that base where ids stay distinct (`short_names`).
"""

from collections import Counter
from collections.abc import Iterable
from random import Random

EPOCHS = 1 << 20
"""Spacing of the random epoch bases. Only a crash or a lost record starts a new epoch, so a node
never exhausts its range."""

_BASE_RANGE = (1 << 12, 1 << 31)
"""Range of an actor's random epoch base, in units of `EPOCHS`. Stored actors may also have
lower epochs."""


def random_epoch(rng: Random) -> int:
    """Return the number of the first epoch for a new data directory."""
    return rng.randrange(*_BASE_RANGE) * EPOCHS + 1


def node_of(actor: str) -> str:
    """Return the name of the node that owns this actor id."""
    return actor.partition("~")[0]


def short_names(actors: Iterable[str]) -> dict[str, str]:
    """Return a name for each actor without the random part of its epoch.

    If two different actors would get the same name, both keep their full names.
    """
    names = {actor: _without_random_epoch(actor) for actor in actors}
    uses = Counter(names.values())
    return {actor: name if uses[name] == 1 else actor for actor, name in names.items()}


def _without_random_epoch(actor: str) -> str:
    node, *numbers = actor.split("~")
    # Actors carried over from a deleted bucket contain its id
    # (`dynamo.kernel.model.isolated_writes`) and are not shortened.
    if len(numbers) not in (2, 3) or not all(map(str.isdecimal, numbers)):
        return actor
    disk, epoch, *slot = numbers
    if int(epoch) < _BASE_RANGE[0] * EPOCHS:
        return actor
    epoch = str(int(epoch) % EPOCHS)
    if slot or epoch != "1":
        return "~".join([node, disk, epoch, *slot])
    return node if disk == "1" else f"{node}~{disk}"
