"""The caller's side of `KeepFragments`: collects the holders' confirmations for a batch of
files."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Literal, NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.bounds import BoundedMap
from dynamo.errors import DynamoError, PeerBroke
from dynamo.features.erasure_coding.messages import Answer, CodedFile, KeepFragments, KeepReply
from dynamo.features.erasure_coding.plans import Plans
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.hosts import hosts_of
from dynamo.runtime.outcomes import all_results
from dynamo.text.phrases import format_names

CHUNKS_AT_ONCE = 2000
"""The approximate limit on chunks per request. A single file may exceed it."""

ATTEMPTS_MAX = 1000

TOO_FEW = "Too few fragments are left of a file."


class Verdict(NamedTuple):
    """The combined response of a file's holders."""

    outcome: Literal["kept", "later", "away", "lost", "failed"]
    """`kept`: all confirmed. `later`: some are still working. `away`: blocked by a down holder."""

    why: str = ""
    awaited: Sequence[str] = ()


def wait_for(names: Sequence[str]) -> Verdict:
    """Return the verdict for a file that is blocked because these holders are down."""
    return Verdict("away", f"{format_names(hosts_of(names))} must be up to store fragments.", names)


@attrs.define(eq=False)
class HolderClient:
    """Sends `KeepFragments` for one background task."""

    plans: Plans
    share: float = 1.0
    """The lowest background time budget that a holder reported in the last round."""

    full: set[str] = attrs.field(factory=set)
    """Holders that were out of space. They are queried first, to avoid useless builds elsewhere."""

    _attempts: BoundedMap[Hashable, set[str]] = attrs.field(
        factory=lambda: BoundedMap(ATTEMPTS_MAX)
    )
    """For each file with an unfinished attempt, the holders that have already started on it."""

    _rejections: BoundedMap[Hashable, set[str]] = attrs.field(
        factory=lambda: BoundedMap(ATTEMPTS_MAX)
    )
    """The holders that made each file's last attempt fail. A retry queries them first, so that the
    others do not verify their fragments in vain."""

    async def ask(
        self, plan: CodePlan, files: Sequence[CodedFile], *, frees: bool
    ) -> list[Verdict]:
        """Ask the holders that are up, and return a verdict for each file."""
        holders = [plan.holders(file.key).keys() for file in files]
        away = [self.plans.down(names) for names in holders]
        answers: list[dict[Answer, list[str]]] = [{} for _ in files]
        ids = [(plan.bucket_id, plan.terms, file.key, file.content) for file in files]
        first = [
            (names & self.full.union(self._rejections.pop(ids[at], ()))).difference(away[at])
            for at, names in enumerate(holders)
        ]
        begun = {each: self._attempts.pop(each, set()) for each in dict.fromkeys(ids)}

        def is_blocked(at: int) -> bool:
            return bool(away[at] or answers[at].keys() - {"yes"})

        async def ask_holder(name: str, is_sparing: bool, indexes: list[int]) -> None:
            some = tuple(
                replace(files[at], is_new_attempt=frees and name not in begun[ids[at]])
                for at in indexes
            )
            op = KeepFragments(plan.bucket_id, plan.terms, some, frees, is_sparing)
            replied, why = await self._ask_holder(name, op)
            for at, answer in zip(indexes, replied, strict=True):
                answers[at].setdefault(answer, []).append(why)
                if answer != "no":
                    begun[ids[at]].add(name)
                if frees and answer in ("no", "lost"):
                    self._rejections.setdefault(ids[at], set()).add(name)

        self.share = 1.0
        for phase in (first, [names - {*first[at], *away[at]} for at, names in enumerate(holders)]):
            asked: dict[tuple[str, bool], list[int]] = {}
            for at, names in enumerate(phase):
                for name in () if frees and is_blocked(at) else names:
                    asked.setdefault((name, is_blocked(at)), []).append(at)
            await all_results(ask_holder(*whom, asked[whom]) for whom in sorted(asked))
        verdicts = [_judge(*each, plan.terms.holders) for each in zip(answers, away, strict=True)]
        for each, verdict in zip(ids, verdicts, strict=True):
            if verdict.outcome == "later":
                self._attempts[each] = begun[each]
        return verdicts

    async def _ask_holder(self, name: str, op: KeepFragments) -> tuple[list[Answer], str]:
        """Return a holder's answers and failure reason. Send chunk lists only on demand."""
        try:
            bare = tuple([replace(file, chunks=()) for file in op.files])
            reply = await self._call(name, replace(op, files=bare))
            answers = list(reply.answers)
            if indexes := [at for at, answer in enumerate(answers) if answer == "list"]:
                why, whole = reply.why, tuple([op.files[at] for at in indexes])
                reply = await self._call(name, replace(op, files=whole))
                for at, answer in zip(indexes, reply.answers, strict=True):
                    answers[at] = answer
                return answers, reply.why or why
        except DynamoError as error:
            return ["no"] * len(op.files), str(error)
        return answers, reply.why

    async def _call(self, name: str, op: KeepFragments) -> KeepReply:
        reply = await self.plans.view.replica(name).call(op)
        if len(reply.answers) != len(op.files):
            raise PeerBroke(name, "did not answer about fragments")
        self.share = min(self.share, reply.share)
        (self.full.add if reply.is_full else self.full.discard)(name)
        return reply


def _judge(answers: dict[Answer, list[str]], away: list[str], holders: int) -> Verdict:
    """Combine the holders' answers. `answers` maps each answer to one reason per holder."""
    if len(answers.get("yes", ())) == holders:
        return Verdict("kept")
    if "lost" in answers:
        return Verdict("lost", TOO_FEW)
    if "later" in answers and ("no" not in answers or away):
        return Verdict("later")
    if "no" in answers or not away:
        return Verdict("failed", answers.get("no", ["A holder gave no answer."])[0])
    return wait_for(away)
