"""The I/O actions that `SwimMachine` returns for its caller to execute in order.

`PersistIncarnation` must be durable before any later effect, even one from a later call. The other
effects need not be awaited.
"""

from typing import Literal

import attrs

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import Message

Event = Literal[
    "joined", "changed", "suspected", "cleared", "failed", "left", "returned", "replaced", "reaped"
]
"""The kinds of membership event:

- `joined`: a previously unknown member appeared.
- `changed`: a live member updated its metadata.
- `suspected`, `cleared`: a member went from alive to suspect, or back.
- `failed`: a member was declared dead.
- `left`: a member shut down or was decommissioned.
- `returned`: a failed or stopped member is alive again.
- `replaced`: a process with another identity took over the name.
- `reaped`: the record was purged.
"""


@attrs.frozen
class SendDatagram:
    """Send a message over UDP, best effort."""

    address: str
    message: Message


@attrs.frozen
class ProbeByStream:
    """Probe a member over peer HTTP, and pass the outcome to `SwimMachine.stream_probe_ended`."""

    member: MemberRecord
    number: int
    """The number to pass back with the outcome."""


@attrs.frozen
class StartPushPull:
    """Send `SwimMachine.state()` over peer HTTP, and pass the response to `receive_state`."""

    address: str
    name: str = ""
    """The member expected at the address, or "" if any node may answer there."""


@attrs.frozen
class ClusterMet:
    """A contact with another lineage that may merge. Call `admit_cluster` if it does."""

    node: MemberRecord
    is_seed: bool
    """True if this node has contacted that one as a seed."""
    is_sought: bool
    """True if that node has contacted this one as a seed."""
    has_admitted: bool
    """True if that node has admitted this cluster, or runs a release that would."""


@attrs.frozen
class MemberChanged:
    """A change in this node's view of a member."""

    event: Event
    member: MemberRecord
    before: MemberRecord | None
    """The previous record, or None for a new member."""
    cause: str
    """The reason for the change, as one phrase for the log."""


@attrs.frozen
class PersistIncarnation:
    """An incarnation that must be on disk before anything more is sent."""

    incarnation: int


@attrs.frozen
class PersistMembers:
    """Persist the member list for the next start, best effort."""

    members: tuple[MemberRecord, ...]
    addresses: tuple[str, ...] = ()
    """The addresses that members of this cluster have had."""


@attrs.frozen
class OperatorNotice:
    """An event that an operator should see in the log."""

    code: Literal[
        "udp_blocked",
        "name_contended",
        "other_cluster",
        "other_lineage",
        "refuted",
        "stalled",
        "elsewhere",
    ]
    """The event type, which determines the meaning of `name` and `detail`:

    - `udp_blocked`: member `name` responds over TCP but not over UDP.
    - `name_contended`: a live member at address `detail` has this node's name; this node waits.
    - `other_cluster`: node `name` belongs to the cluster `detail`.
    - `other_lineage`: node `name` at address `detail` belongs to another cluster of the same name.
    - `refuted`: this node refuted the status `name` ("suspect" or "dead"), caused by `detail`.
    - `stalled`: this process was paused for `detail` seconds, longer than the probe timeout.
    - `elsewhere`: peers know this node at address `detail`, perhaps from a copied data directory.
    """
    name: str
    detail: str = ""


@attrs.frozen
class ReminderReceived:
    """Member `name` reports that this node missed a change. Need not wait for pending disk
    writes."""

    name: str
    is_unreachable: bool
    """True if the sender cannot reach this node's TCP port."""


@attrs.frozen
class ReminderEnded:
    """A missed-change notification has completed: the member will catch up before serving again."""

    number: int


@attrs.frozen
class GossipStopped:
    """Gossip has terminated, and will send nothing more."""

    cause: Literal["left", "name_taken", "replaced"]
    """`left`: shutdown was announced. `name_taken`: this node lost its name to another.
    `replaced`: another data directory has succeeded this one."""
    winner: MemberRecord | None = None
    """The member that won the name conflict. None after a shutdown or a timeout."""


Effect = (
    SendDatagram
    | ProbeByStream
    | StartPushPull
    | ClusterMet
    | MemberChanged
    | PersistIncarnation
    | PersistMembers
    | OperatorNotice
    | ReminderReceived
    | ReminderEnded
    | GossipStopped
)
