"""The effects that `SwimMachine` asks its caller to carry out.

The caller carries out the effects of each call in their order. The number in a
`PersistIncarnation` must be on disk before any later effect is carried out, also one of a later
call. The caller need not wait for the other effects.
"""

from __future__ import annotations

from typing import Literal

import attrs

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import Message

Event = Literal[
    "joined", "changed", "suspected", "cleared", "failed", "left", "returned", "replaced", "reaped"
]
"""The kind of change of a member's record:

- `joined`: the member was not known before.
- `changed`: a live member published a new description of itself.
- `suspected`: the member was alive and is now suspect.
- `cleared`: the member was suspect and is alive.
- `failed`: the member is now held dead.
- `left`: the member has stopped or left.
- `returned`: the member was dead or had left, and is alive again.
- `replaced`: a process with another identity took over the name.
- `reaped`: the record was forgotten.
"""


@attrs.frozen
class SendDatagram:
    """A message to encode and send over UDP. It is no error if the datagram is lost."""

    address: str
    message: Message


@attrs.frozen
class ProbeByStream:
    """A question over peer HTTP whether a member answers at its address.

    Pass the outcome to `SwimMachine.stream_probe_ended`. An outcome that comes too late is
    ignored.
    """

    member: MemberRecord
    number: int
    """The number to pass back with the outcome."""


@attrs.frozen
class ExchangeState:
    """A full exchange over peer HTTP with the node at `address`.

    Send `SwimMachine.state()`, and pass the answer to `SwimMachine.receive_state`.
    """

    address: str
    name: str = ""
    """The member expected at the address, or "" if any node may answer there."""


@attrs.frozen
class MemberChanged:
    """A change of what this node believes about a member."""

    event: Event
    member: MemberRecord
    before: MemberRecord | None
    """The record held until now, or None for a new member."""
    cause: str
    """The reason for the change, as one phrase for the log."""


@attrs.frozen
class PersistIncarnation:
    """An incarnation that must be on disk before anything more is sent."""

    incarnation: int


@attrs.frozen
class PersistMembers:
    """The known members, to be stored for the next start. It is harmless if the latest are lost."""

    members: tuple[MemberRecord, ...]


@attrs.frozen
class OperatorNotice:
    """An event that an operator should see in the log."""

    code: Literal[
        "udp_blocked", "name_contended", "other_cluster", "refuted", "stalled", "elsewhere"
    ]
    """The kind of event, which also determines the meaning of `name` and `detail`:

    - `udp_blocked`: the member `name` answers over TCP but not over UDP.
    - `name_contended`: a live member at the address `detail` has this node's name. This node waits
      for it to go.
    - `other_cluster`: the node `name` sent its state, but belongs to the cluster `detail`.
    - `refuted`: others held this node to be `name` ("suspect" or "dead") because of `detail`. This
      node has refuted it.
    - `stalled`: this process did not run for `detail` seconds, which is longer than the time-out
      of a probe.
    - `elsewhere`: others say that this node is at the address `detail`. A copy of this data
      directory may run there.
    """
    name: str
    detail: str = ""


@attrs.frozen
class Reminded:
    """A reminder from the member `name` (`dynamo.kernel.gossip.swim.reminders`).

    The caller need not wait for the disk before it carries this out.
    """

    name: str
    is_unreachable: bool
    """True if that member cannot reach this node's TCP port."""


@attrs.frozen
class ReminderEnded:
    """The end of a reminder: the member will catch up before it serves again."""

    number: int


@attrs.frozen
class GossipStopped:
    """The end of the machine, which sends nothing more."""

    cause: Literal["left", "name_taken"]
    """`left`: the announcement of the leave has been sent. `name_taken`: another node has this
    node's name, so this node must not go on under it."""
    winner: MemberRecord | None = None
    """The member that has the name. None if the machine has left, or has waited too long for the
    name."""


Effect = (
    SendDatagram
    | ProbeByStream
    | ExchangeState
    | MemberChanged
    | PersistIncarnation
    | PersistMembers
    | OperatorNotice
    | Reminded
    | ReminderEnded
    | GossipStopped
)
