"""Mutants of the membership protocol."""

from tests.mutants.patch import Edit, Mutant

MUTANTS = (
    Mutant(
        "refutation-ignored",
        "A suspicion wins against a refutation with a higher incarnation, so no member can return.",
        ("I15", "I6"),
        (
            Edit(
                "dynamo.kernel.gossip.swim.liveness_rules:LivenessRules.apply_update",
                "if record.order > entry.member.order:",
                "if record.liveness > entry.member.liveness:",
            ),
        ),
    ),
    Mutant(
        "accused-does-not-refute",
        "A member does not refute a suspicion about itself.",
        ("I15", "I6"),
        (
            Edit(
                "dynamo.kernel.gossip.swim.refutation:Refutation._refute",
                "    local.raise_incarnation(record.incarnation + 1)\n",
                "    return\n",
            ),
        ),
    ),
    Mutant(
        "pause-unnoticed",
        "A node that stood still serves buckets, keys and files as it knew them before.",
        ("I3", "I9"),
        (
            Edit(
                "dynamo.runtime.pause_detector:PauseDetector.check_time_since_pause",
                "if now > self._pause_deadline:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "suspect-is-dead-for-ever",
        "A member that was suspected once is held dead for ever.",
        ("I15", "I6"),
        (
            Edit(
                "dynamo.kernel.membership.peer_table:PeerTable.update_member",
                "    peer.member = member\n",
                "    if peer.member.liveness is not Liveness.ALIVE:\n"
                "        member = member.with_liveness(Liveness.DEAD)\n"
                "    peer.member = member\n",
            ),
        ),
    ),
    Mutant(
        "dead-lose-ownership",
        "A member that is held dead loses its partitions until it returns.",
        ("I16", "I1"),
        (
            Edit(
                "dynamo.kernel.membership.gossip_host:NodeGossipHost.member_changed",
                "    view.layouts.check_soon()\n",
                "    view.layouts.check_soon()\n"
                "    is_there = view.layouts.progress.is_running\n"
                "    there = [m for m in view.ring.members if is_there(m.name)]\n"
                "    view.ring = type(view.ring)(there, view.ring.partitions, view.ring.copies)\n"
                "    view.revision += 1\n",
            ),
        ),
    ),
    Mutant(
        "second-cluster-founded",
        "A node that reaches no member of its cluster founds another one.",
        ("I16", "I15"),
        (
            Edit(
                "dynamo.kernel.membership.peer_table:PeerTable.founders",
                "if self.absent_cluster():",
                "if False:",
            ),
        ),
    ),
)
