"""Mutants that mishandle an operator's mistake, as earlier releases did, and their scripts."""

from functools import partial

import attrs

from sim.world.plan import Plan, PlannedBucket, PlannedFault
from tests.mutants.operator_scripts import PLAIN, is_passing, make_script
from tests.mutants.patch import Edit, Mutant

MEMBERSHIP = "dynamo.kernel.membership"
CODED = PlannedBucket("coded", 2, "2+1", is_strict=False)

JUDGE = "dynamo.kernel.model.merging.store_meeting:judge_meeting"
MERGE_UNASKED = Edit(
    JUDGE,
    "Refusal(describe_collisions(list_collisions(senior.table.states, junior.table.states)))",
    "Merge(senior.table, junior.table)",
)
OLDER_SETTINGS_WIN = (Edit(JUDGE, "senior.table.lineage == kept_lineage", "True"),)
COLLECTOR = "dynamo.features.erasure_coding.garbage_collection:FragmentCollector"
REMEMBER_DELETE = "self.reminders[content] = vars(self)[content] = None"
DOUBT_OTHERS = """\
    if self.responder.standing.current.intact_since:
        states = {content: states[content] for content in states if content in vars(self)}
    for content in contents:
"""


def _join_trial_machine(*features: str) -> Plan:
    """Of several buckets, each of which gets random settings, some are public or expire files.

    With the seed of the script, the operator consents to the merge.
    """
    return attrs.evolve(
        make_script(3, PLAIN, (15, "join_unwiped", "n4")),
        faults=(PlannedFault(15, "join_unwiped", ("n4",), amount=3600),),
        operator_buckets=tuple(attrs.evolve(PLAIN, name=f"plain{number}") for number in range(4)),
        features=features,
    )


SCRIPTS = {
    Mutant(
        "colliding-stores-merge-unasked",
        "A trial machine merges without consent, although it has buckets of the same names.",
        ("I35",),
        (MERGE_UNASKED,),
    ): _join_trial_machine(),
    Mutant(
        "trial-rule-expires-files",
        "Consent keeps the older store, whose expiry rule then deletes the other's files.",
        ("I26",),
        OLDER_SETTINGS_WIN,
    ): _join_trial_machine("trial_machine"),
    Mutant(
        "trial-bucket-exposes-files",
        "Consent keeps the older store, whose public bucket then exposes the other's files.",
        ("I32",),
        OLDER_SETTINGS_WIN,
    ): _join_trial_machine("keys"),
    Mutant(
        "latecomer-erases-restored-files",
        "Restored nodes that have served free what the journal of a missed node has deleted.",
        ("I26",),
        (
            Edit(
                f"{MEMBERSHIP}.journal_replay:JournalReplay._replay_round",
                "sets_aside = ",
                "sets_aside = False and ",
            ),
        ),
    ): make_script(
        3,
        PLAIN,
        (0, "snapshot", "n1 n2"),
        (1, "mass_delete", "n1"),
        (11, "kill", "n3"),
        (12, "restore", "n1 n2"),
        (24, "read_restored", "n1"),
    ),
    Mutant(
        "restore-leaks-fragments",
        "After a recovery, only evidence in memory frees fragments, and none is reported.",
        ("I31",),
        (
            Edit(f"{COLLECTOR}.record_changed", "self.reminders[content] = None", REMEMBER_DELETE),
            Edit(f"{COLLECTOR}._survey_contents", "    for content in contents:\n", DOUBT_OTHERS),
        ),
    ): make_script(
        3,
        CODED,
        (5, "snapshot_hold", "n1"),
        (6, "mass_delete", "n1"),
        (7, "snapshot", "n1"),
        (10, "snapshot", "n2"),
        (13, "snapshot", "n3"),
        (14, "restore", "n1 n2 n3"),
    ),
    Mutant(
        "new-disks-forget-deletes",
        "A new disk inherits neither the last purge nor the journal.",
        ("I3",),
        (
            Edit(
                f"{MEMBERSHIP}.admission:PeerAdmission._compare_standing",
                " or peer_standing.purged <= local_standing.prepared",
                "",
            ),
            Edit(
                "dynamo.kernel.rebalance.journal_inheritance:JournalInheritance.run",
                "if not members:",
                "if True:",
            ),
        ),
    ): make_script(
        3,
        PLAIN,
        (0, "snapshot", "n3"),
        (1, "mass_delete", "n1"),
        (11, "renew_disk", "n1 n2"),
        (12, "restore", "n3"),
    ),
    Mutant(
        "leaver-takes-last-copy",
        "A leaving member trusts an owner's flag that a file is erasure-coded.",
        ("I26",),
        (
            Edit(
                "dynamo.kernel.handover.verification:CopyVerifier._verify_content",
                "if version.coded and",
                "if version.coded and not self._is_departure and",
            ),
        ),
    ): make_script(
        4,
        CODED,
        (0, "pause_cleanup", "n4"),
        (1, "upload_everywhere", "n1 n2"),
        (7, "corrupt_fragments", "n4"),
        (14, "leave", "n4"),
    ),
}

MUTANTS = tuple(SCRIPTS)
SITUATIONS_OF = {mutant.name: partial(is_passing, mutant, plan) for mutant, plan in SCRIPTS.items()}
