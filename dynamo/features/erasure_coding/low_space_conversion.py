"""Converts files one by one when their holders are short of space.

If each holder spent its last free space on a different file, no file would get all its fragments,
and nothing could be freed. So the holders build in the order of their names, as locks are taken in
a fixed order. This frees nothing by itself: that still takes a yes to `KeepFragments` from each.
"""

from collections.abc import Sequence
from contextlib import suppress

from dynamo.errors import DynamoError, PeerProtocolError
from dynamo.features.erasure_coding.holder_client import HolderClient, Verdict
from dynamo.features.erasure_coding.messages import BuildInTurn, CodedFile, HolderResponse, TurnStep
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.interfaces import ClusterView
from dynamo.runtime.outcomes import gather_results


async def convert_files(
    client: HolderClient, plan: CodePlan, files: Sequence[CodedFile]
) -> list[Verdict]:
    """Have the holders build these files' fragments. After `kept`, the old data may be freed."""
    view = client.plans.view
    verdicts = await client.request_fragments(plan, files, frees=True)
    if not client.full_holders:
        return verdicts
    has_progressed = False
    for index, file in enumerate(files):
        if verdicts[index].outcome == "failed" and client.full_holders.intersection(
            plan.holders(file.key)
        ):
            with suppress(DynamoError):  # The failed file is retried later.
                has_progressed = has_progressed or await _build_in_turns(view, plan, file)
            if has_progressed:
                verdicts[index] = Verdict("later")
    return verdicts


async def _build_in_turns(view: ClusterView, plan: CodePlan, file: CodedFile) -> bool:
    """Have the holders build in order, if all have the space. Return True if that made progress."""

    async def request_step(name: str, step: TurnStep) -> HolderResponse:
        reply = await view.replica(name).call(BuildInTurn(plan.bucket_id, plan.terms, file, step))
        if len(reply.answers) != 1:
            raise PeerProtocolError(name, "did not answer about a fragment")
        return reply.answers[0]

    holders = sorted(plan.holders(file.key))
    responses = await gather_results(request_step(name, "check") for name in holders)
    if "no" in responses or "later" not in responses:
        return False
    for name, check_response in zip(holders, responses, strict=True):
        if check_response != "yes" and (response := await request_step(name, "build")) != "yes":
            return response == "later"
    await gather_results(request_step(name, "release") for name in holders)
    return True
