"""Mutants of hosts with several members: placement, votes, and the number of processes."""

from tests.mutants.patch import Edit, Mutant

RING = "dynamo.kernel.ring.ring:Ring"
FOUNDING_BESIDE_SILENT_SEEDS = Edit(
    "dynamo.kernel.membership.founding:FoundingGuard._find_silent_seeds",
    "if self._has_store or",
    "if True or",
)
"""This rule would otherwise hide the faults that need a second store."""

MUTANTS = (
    Mutant(
        "two-copies-on-a-host",
        "The second owner of a partition is another process of the first owner's host.",
        ("I20", "I6", "I16"),
        (
            Edit(
                f"{RING}.__init__",
                "    self._partition_counts = ",
                "    self._owners = [\n"
                "        (a, *([n for n in self.members_of(host_of(a)) if n != a] + o)[:1],"
                "        *o[1:])\n"
                "        for a, *o in filter(None, self._owners)\n"
                "    ] or self._owners\n"
                "    self._partition_counts = ",
            ),
        ),
    ),
    Mutant(
        "owners-host-stands-in",
        "Another process of an owner's host is a fallback, so one host acknowledges twice.",
        ("I20",),
        (
            Edit(
                f"{RING}.ranking",
                "owners + ",
                "owners + "
                "tuple(n for o in owners for n in self.members_of(host_of(o)) if n != o) + ",
            ),
        ),
    ),
    Mutant(
        "every-process-votes",
        "Each process votes on the next layout, so one large host is a majority.",
        ("I16",),
        (
            Edit(
                "dynamo.kernel.ring.layout.paxos:acceptors",
                "frozenset(ring.hosts)",
                "frozenset(member.name for member in ring.members)",
            ),
        ),
    ),
    Mutant(
        "surplus-process-stays",
        "A host never asks for fewer members than the ring has of it.",
        ("I16",),
        (
            Edit(
                "dynamo.kernel.membership.layout.host_processes:HostMembers.own_members",
                "self._ready_members(self.me, self.count, layout)",
                "self._ready_members(self.me, self.invited_count(layout), layout)",
            ),
        ),
    ),
    Mutant(
        "process-comes-uninvited",
        "The new processes of a host take each other for the cluster.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.gossip.swim.joining:_is_uninvited",
                "node.incarnation or is_first(node.name)",
                "True",
            ),
            Edit(
                "dynamo.kernel.gossip.swim.joining:Joiner._is_unjoined_sibling",
                "if self.joined or",
                "if True or",
            ),
            FOUNDING_BESIDE_SILENT_SEEDS,
        ),
    ),
)
