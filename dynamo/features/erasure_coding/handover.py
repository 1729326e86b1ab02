"""Has the planned holders verify their fragments, for `HandoverGate.release_encoded`."""

from collections.abc import Sequence

import attrs

from dynamo.features.erasure_coding.holder_client import HolderClient, Verdict
from dynamo.features.erasure_coding.low_space_conversion import convert_files
from dynamo.features.erasure_coding.messages import CodedFile, Content
from dynamo.features.erasure_coding.rules.placement import CodePlan


@attrs.define(eq=False, repr=False)
class FragmentHandover:
    """One attempt to move some files of a bucket to their fragment holders."""

    _client: HolderClient
    _plan: CodePlan
    _files: Sequence[CodedFile]

    verdicts: list[Verdict] = attrs.field(factory=list, init=False)
    """One for each file, or none if the placement has changed. A scan then finds them again."""

    async def verify(self) -> set[Content]:
        plans = self._client.plans
        plan = self._plan
        verdicts = await convert_files(self._client, plan, self._files)
        if not plans.are_current(plan.bucket_id, plan.terms):
            return set()  # Under the new parameters, this member may have confirmed its own rows.
        self.verdicts = verdicts
        return {
            (plan.bucket_id, file.key, file.content)
            for file, verdict in zip(self._files, verdicts, strict=True)
            if verdict.outcome == "kept" and plans.are_members(plan.holders(file.key))
        }
