"""The names of actors, under which nodes sign their writes.

A name begins with the node's name. Up to three numbers follow: the disk, the actor epoch and the
slot of a reserved dot, as in `n1~2~3~4`. The first disk, the first epoch and the first slot need no
number, so a name may be just `n1`.

A node with an empty data directory cannot always know under which names it wrote before. The other
members may be out of reach, or may have lost their disks too. So the numbers of its epochs begin at
a random place. Such a number says nothing to a person, so answers to clients leave it out where the
names stay distinct (`short_names`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from random import Random

_EPOCHS = 1 << 20
"""Epochs from one random place to the next. A node starts a new epoch only when it loses a record
or restarts after a crash, so it never uses so many."""

_PLACES = (1 << 12, 1 << 31)
"""The range of random places. Epochs below the first one were not drawn by `random_epoch`."""


def random_epoch(rng: Random) -> int:
    """Return the number of the first epoch for a new data directory."""
    return rng.randrange(*_PLACES) * _EPOCHS + 1


def node_of(actor: str) -> str:
    """Return the name of the node that signs as `actor`."""
    return actor.partition("~")[0]


def short_names(actors: Iterable[str]) -> dict[str, str]:
    """Return a name for each actor without the random part of its epoch.

    If two different actors would get the same name, both keep their full names.
    """
    short = {actor: _without_place(actor) for actor in actors}
    uses = Counter(short.values())
    return {actor: name if uses[name] == 1 else actor for actor, name in short.items()}


def _without_place(actor: str) -> str:
    node, *numbers = actor.split("~")
    # A copy from a deleted bucket also has that bucket's id in its name, which is no number
    # (`dynamo.kernel.model.isolated_writes`). Such a name stays as it is.
    if len(numbers) not in (2, 3) or not all(map(str.isdecimal, numbers)):
        return actor
    disk, epoch, *slot = numbers
    if int(epoch) < _PLACES[0] * _EPOCHS:
        return actor
    epoch = str(int(epoch) % _EPOCHS)
    if slot or epoch != "1":
        return "~".join([node, disk, epoch, *slot])
    return node if disk == "1" else f"{node}~{disk}"
