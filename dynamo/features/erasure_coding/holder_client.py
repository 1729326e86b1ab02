"""The caller's side of `KeepFragments`: collects the holders' confirmations for a batch of
files."""

from collections.abc import Collection, Hashable, Sequence, Set
from typing import Literal, NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.common.bounds import BoundedMap
from dynamo.errors import DynamoError, PeerProtocolError
from dynamo.features.erasure_coding.messages import (
    CodedFile,
    HolderResponse,
    KeepFragments,
    KeepReply,
)
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.hosts import hosts_of
from dynamo.runtime.outcomes import gather_results
from dynamo.text.phrases import format_names

BATCH_CHUNKS_MAX = 2000
"""The approximate limit on chunks per request. A single file may exceed it."""

ATTEMPTS_MAX = 1000

TOO_FEW_FRAGMENTS = "Too few fragments are left of a file."


class Verdict(NamedTuple):
    """The combined response of a file's holders."""

    outcome: Literal["kept", "later", "away", "lost", "failed"]
    """`kept`: all confirmed. `later`: some are still working. `away`: blocked by a down holder."""

    reason: str = ""
    awaited_members: Sequence[str] = ()


def blocked_verdict(down_holders: Sequence[str]) -> Verdict:
    """Return the verdict for a file that is blocked because these holders are down."""
    return Verdict(
        "away",
        f"{format_names(hosts_of(down_holders))} must be up to store fragments.",
        down_holders,
    )


@attrs.define(eq=False, repr=False)
class HolderClient:
    """Sends `KeepFragments` for one background task."""

    plans: CodePlanRegistry
    share: float = 1.0
    """The lowest background time budget that a holder reported in the last round."""

    full_holders: set[str] = attrs.field(factory=set)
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

    async def request_fragments(
        self, plan: CodePlan, files: Sequence[CodedFile], *, frees: bool
    ) -> list[Verdict]:
        """Ask the holders that are up, and return a verdict for each file."""
        holders = [plan.holders(file.key).keys() for file in files]
        down_holders = [self.plans.down_members(names) for names in holders]
        responses: list[dict[HolderResponse, list[str]]] = [{} for _ in files]
        attempt_ids = [(plan.bucket_id, plan.terms, file.key, file.content) for file in files]
        phases = self._plan_phases(holders, down_holders, attempt_ids)
        started_holders = {
            attempt_id: self._attempts.pop(attempt_id, set())
            for attempt_id in dict.fromkeys(attempt_ids)
        }

        def is_blocked(index: int) -> bool:
            return bool(down_holders[index] or responses[index].keys() - {"yes"})

        async def query_holder(name: str, is_sparing: bool, indexes: list[int]) -> None:
            batch = tuple(
                replace(
                    files[index],
                    is_new_attempt=frees and name not in started_holders[attempt_ids[index]],
                )
                for index in indexes
            )
            op = KeepFragments(plan.bucket_id, plan.terms, batch, frees, is_sparing)
            holder_responses, reason = await self._query_holder(name, op)
            for index, response in zip(indexes, holder_responses, strict=True):
                responses[index].setdefault(response, []).append(reason)
                if response != "no":
                    started_holders[attempt_ids[index]].add(name)
                if frees and response in ("no", "lost"):
                    self._rejections.setdefault(attempt_ids[index], set()).add(name)

        self.share = 1.0
        for phase in phases:
            batches: dict[tuple[str, bool], list[int]] = {}
            for index, names in enumerate(phase):
                for name in () if frees and is_blocked(index) else names:
                    batches.setdefault((name, is_blocked(index)), []).append(index)
            await gather_results(
                query_holder(*target, batches[target]) for target in sorted(batches)
            )
        verdicts = [
            _combine_responses(*outcome, plan.terms.holders)
            for outcome in zip(responses, down_holders, strict=True)
        ]
        for attempt_id, verdict in zip(attempt_ids, verdicts, strict=True):
            if verdict.outcome == "later":
                self._attempts[attempt_id] = started_holders[attempt_id]
        return verdicts

    def _plan_phases(
        self,
        holders: Sequence[Set[str]],
        down_holders: Sequence[Collection[str]],
        attempt_ids: Sequence[Hashable],
    ) -> tuple[list[Set[str]], list[Set[str]]]:
        """Return the holders of each file to query first, as they may refuse, and the others."""
        first_phase: list[Set[str]] = [
            (names & self.full_holders.union(self._rejections.pop(attempt_ids[index], ())))
            - set(down_holders[index])
            for index, names in enumerate(holders)
        ]
        second_phase = [
            names - {*first_phase[index], *down_holders[index]}
            for index, names in enumerate(holders)
        ]
        return first_phase, second_phase

    async def _query_holder(self, name: str, op: KeepFragments) -> tuple[list[HolderResponse], str]:
        """Return a holder's responses and failure reason. Send chunk lists only on demand."""
        try:
            bare_files = tuple([replace(file, chunks=()) for file in op.files])
            reply = await self._send_request(name, replace(op, files=bare_files))
            responses = list(reply.answers)
            if indexes := [index for index, response in enumerate(responses) if response == "list"]:
                reason = reply.why
                files_with_chunks = tuple([op.files[index] for index in indexes])
                reply = await self._send_request(name, replace(op, files=files_with_chunks))
                for index, response in zip(indexes, reply.answers, strict=True):
                    responses[index] = response
                return responses, reply.why or reason
        except DynamoError as error:
            return ["no"] * len(op.files), str(error)
        return responses, reply.why

    async def _send_request(self, name: str, op: KeepFragments) -> KeepReply:
        reply = await self.plans.view.replica(name).call(op)
        if len(reply.answers) != len(op.files):
            raise PeerProtocolError(name, "did not answer about fragments")
        self.share = min(self.share, reply.share)
        (self.full_holders.add if reply.is_full else self.full_holders.discard)(name)
        return reply


def _combine_responses(
    responses: dict[HolderResponse, list[str]], down_holders: list[str], holder_count: int
) -> Verdict:
    """Combine the holders' responses. Each maps to one reason per holder that sent it."""
    if len(responses.get("yes", ())) == holder_count:
        return Verdict("kept")
    if "lost" in responses:
        return Verdict("lost", TOO_FEW_FRAGMENTS)
    if "later" in responses and ("no" not in responses or down_holders):
        return Verdict("later")
    if "no" in responses or not down_holders:
        return Verdict("failed", responses.get("no", ["A holder gave no answer."])[0])
    return blocked_verdict(down_holders)
