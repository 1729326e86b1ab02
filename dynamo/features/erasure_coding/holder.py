"""The holder's side of `KeepFragments`: builds, verifies and confirms fragments.

Peers free their replicas after a confirmation. It therefore guarantees that the row is committed,
that both sides use the same placement parameters, and that no earlier purge can delete the row.
"""

from functools import partial

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.features.erasure_coding.capacity import ConversionSpaceChecker, needs_forecast
from dynamo.features.erasure_coding.chunk_lookup import find_fragment_rows
from dynamo.features.erasure_coding.fragment_builder import FragmentBuild, FragmentBuilder
from dynamo.features.erasure_coding.messages import (
    BuildInTurn,
    CodedFile,
    HolderResponse,
    KeepFragments,
    KeepReply,
)
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.reader import FileLost, FragmentReader
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.background.admission import AdmissionControl
from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.row_repair import read_from_device
from dynamo.runtime.outcomes import gather_results

SLICE_S = 1.0
"""Seconds for which one request builds fragments, and for which it then verifies them."""

VERIFICATIONS_MAX = 10_000

ABANDONED_S = 600.0
"""Seconds without a request after which a verification starts again, as after a paused task."""


@attrs.define(eq=False, repr=False)
class _VerificationProgress:
    """The progress in verifying one fragment, since the latest attempt to free data began."""

    requested_at: float
    verified_chunks: int = 0
    """The number of chunks that were read back."""


@attrs.define(eq=False, repr=False)
class _FileState:
    """One file of a request, with its local state and the response so far."""

    file: CodedFile
    index: int
    row: bytes
    is_stored: bool = False
    chunks: tuple[bytes, ...] = ()
    """The chunks of the fragment, if it is already stored."""

    checks_files: bool = False
    """True at the start of a verification, which first checks that all chunk files exist."""

    other_rows: list[bytes] = attrs.field(factory=list)
    """The other fragments that this member has of the same content."""

    response: HolderResponse = "later"
    build: FragmentBuild | None = None
    reason: str = ""
    is_out_of_space: bool = False
    """True if the response is `no` because a conversion does not fit."""

    @property
    def old_ks(self) -> list[int]:
        """The k of the sender's fragment, and of the other local ones."""
        return [self.file.old_k, *(fragment_rows.parse_row_key(row)[1] for row in self.other_rows)]

    def fragment(self, plan: CodePlan) -> Fragment:
        file = self.file
        return Fragment(
            file.key, file.chunks, plan.k, self.index, dots=file.dots, chunk_bytes=file.chunk_bytes
        )


@attrs.define(eq=False, repr=False)
class FragmentHolder:
    """Handles `KeepFragments` and `BuildInTurn`."""

    plans: CodePlanRegistry
    builder: FragmentBuilder
    capacity: ConversionSpaceChecker
    rebalance: FragmentRebalance
    admission: AdmissionControl
    _verifications: BoundedMap[bytes, _VerificationProgress] = attrs.field(
        factory=lambda: BoundedMap(VERIFICATIONS_MAX)
    )

    def __attrs_post_init__(self) -> None:
        self.rebalance.loss_watchers.append(self._verifications.clear)
        self.builder.watchers.append(self._reset_verification)

    async def keep_fragments(self, op: KeepFragments) -> KeepReply:
        """Build missing fragments for one time slice, and confirm those that are stored."""
        plan = self._require_terms(op)
        records = self.plans.records
        states = [self._file_state(plan, file) for file in op.files]
        verifications = {state: self._find_verification(state) for state in states if op.frees}
        if op.frees:  # This rewrites the rows that are intact only in the page cache.
            await read_from_device(records, lambda v: [v.get(FRAGMENTS, s.row) for s in states])
        await records.preloader.call(partial(self._read_local, op, states))
        missing_states = [state for state in states if not state.is_stored]
        if op.is_sparing:
            await gather_results(
                self._defer_second_fragment(op, state)
                for state in missing_states
                if state.other_rows
            )
        missing_states = [state for state in missing_states if state.response != "waits"]
        await self._admit_builds(plan, op, missing_states)
        await self._advance_builds(
            plan, [state for state in missing_states if state.response != "no"]
        )
        if op.frees and (built_states := [state for state in missing_states if state.is_stored]):
            await records.preloader.call(partial(self._read_local, op, built_states))
        deadline = self.builder.readers.clock.seconds() + SLICE_S
        for state, verification in verifications.items():
            await self._verify_chunks(state, verification, deadline)
        await self._confirm_rows(op, [state for state in states if state.is_stored])
        reason = next((state.reason for state in states if state.response == "no"), "")
        share = self.admission.share_for_peers(self.builder.readers.clock.seconds())
        is_full = self.builder.is_full or any(state.is_out_of_space for state in states)
        return KeepReply(tuple([state.response for state in states]), reason, share, is_full)

    async def build_in_turn(self, turn: BuildInTurn) -> KeepReply:
        """Take one step of a conversion that may use the last free space."""
        op = KeepFragments(turn.bucket_id, turn.terms, (turn.file,))
        plan = self._require_terms(op)
        builds = self.builder.builds
        state = self._file_state(plan, turn.file)
        if not turn.file.chunks:
            raise BadRequest("bad_fragment", "The list of the file's chunks is missing.")
        await self.plans.records.preloader.call(partial(self._read_local, op, [state]))
        if state.is_stored:
            for row in state.other_rows if turn.step == "release" else ():
                self.rebalance.schedule_repair(op.bucket_id, row)
            return KeepReply(("yes",))
        if state.row not in builds:
            reason = needs_forecast(plan, state.old_ks) and await self.capacity.shortage_reason()
            fits, uses_reserve = await self.capacity.check_fragment_fit(plan, state.fragment(plan))
            if reason or not fits:
                return KeepReply(("no",), is_full=True)
            if turn.step == "build" and state.row not in builds:
                self.builder.start_build(
                    plan, state.row, state.fragment(plan), uses_reserve=uses_reserve
                )
        if turn.step == "build":
            await self._advance_builds(plan, [state])
        return KeepReply(("yes" if state.is_stored else state.response,))

    async def _admit_builds(
        self, plan: CodePlan, op: KeepFragments, states: list[_FileState]
    ) -> None:
        """Begin the conversions for which there is ample space, and refuse the others.

        A lost fragment is always rebuilt, and so is any fragment of a file without redundancy.
        """
        view = self.plans.view
        records = self.plans.records
        builds = self.builder.builds
        new_states = [state for state in states if state.file.chunks and state.row not in builds]
        if not new_states:
            return
        may_reencode = not op.frees or any(
            needs_forecast(plan, state.old_ks) for state in new_states
        )
        reason = await self.capacity.shortage_reason() if may_reencode else ""
        free_bytes = await records.preloader.call(records.chunks.free_bytes)

        async def admit_build(state: _FileState) -> None:
            reader = FragmentReader(self.builder.readers, (op.bucket_id, state.file.key))
            is_conversion = op.frees or bool(state.other_rows)
            is_ample = self.capacity.has_ample_space(state.fragment(plan), free_bytes)
            is_tight = is_conversion and not is_ample
            # Only a search tells a new holder whether its fragment was lost, or is of a new scheme.
            may_wait = (reason or is_tight) and (
                op.frees or await reader.has_redundancy(state.file.chunks[0])
            )
            if may_wait and reason and needs_forecast(plan, [*state.old_ks, *reader.ks]):
                state.reason = reason
            elif may_wait and is_tight:
                state.reason = (
                    f"The disk of {format_member(view.name)} is too full for new fragments."
                )
            else:
                self._ensure_build(plan, state)
                return
            state.response = "no"
            state.is_out_of_space = True

        await gather_results(map(admit_build, new_states))

    def _require_terms(self, op: KeepFragments) -> CodePlan:
        plan = self.plans.plan_for(op.bucket_id)
        view = self.plans.view
        if plan is None or plan.terms != op.terms or not view.joined:
            raise NotReady(f"{view.name} has a different ring or erasure coding scheme.")
        return plan

    def _file_state(self, plan: CodePlan, file: CodedFile) -> _FileState:
        index = plan.holders(file.key).get(self.plans.view.name)
        if index is None or (file.chunks and content_id(file.chunks) != file.content):
            raise BadRequest("bad_fragment", "This member holds no fragment of such a file.")
        row = fragment_rows.row_key(plan.bucket_id, file.key, file.content, plan.k, index)
        return _FileState(file, index, row)

    def _read_local(self, op: KeepFragments, states: list[_FileState]) -> None:
        """Fill in the locally stored fragments of each file. Thread-safe."""
        records = self.plans.records
        view = records.engine.view()
        for state in states:
            rows = find_fragment_rows(view, (op.bucket_id, state.file.key, state.file.content))
            state.other_rows = [row for row in rows if row != state.row]
            fragment = fragment_rows.read_intact_row(view, state.row)
            state.is_stored = fragment is not None
            state.chunks = fragment.own_chunks if fragment else ()
            if state.checks_files and records.missing_chunks(state.chunks):
                state.response = "no"
                state.reason = f"{self.plans.view.name} has lost a chunk."

    async def _defer_second_fragment(self, op: KeepFragments, state: _FileState) -> None:
        """Defer building a second fragment of a file, unless the file has no redundancy left."""
        file = state.file
        if file.chunks and state.row not in self.builder.builds:
            reader = FragmentReader(self.builder.readers, (op.bucket_id, file.key))
            if await reader.has_redundancy(file.chunks[0]):
                state.response = "waits"

    def _find_verification(self, state: _FileState) -> _VerificationProgress:
        """Return the verification that a request continues, or a new one."""
        now = self.builder.readers.clock.seconds()
        verification = self._verifications.get(state.row)
        if (
            verification is None
            or state.file.is_new_attempt
            or now > verification.requested_at + ABANDONED_S
        ):
            verification = _VerificationProgress(now)
        self._verifications[state.row] = verification
        verification.requested_at = now
        state.checks_files = not verification.verified_chunks
        return verification

    def _reset_verification(self, build: FragmentBuild) -> None:
        if build.row in self._verifications:
            self._verifications[build.row].verified_chunks = 0

    async def _verify_chunks(
        self, state: _FileState, verification: _VerificationProgress, deadline: float
    ) -> None:
        """Verify a stored fragment's chunks until the deadline. Defer the reply if unfinished."""
        view = self.plans.view
        clock = self.builder.readers.clock
        while state.response != "no" and (chunk_index := verification.verified_chunks) < len(
            state.chunks
        ):
            if clock.seconds() >= deadline:
                state.is_stored = False
                return
            try:
                await view.replica(view.name).read_chunk(state.chunks[chunk_index])
                verification.verified_chunks = max(verification.verified_chunks, chunk_index + 1)
            except DynamoError as error:
                state.response = "no"
                state.reason = str(error)

    async def _advance_builds(self, plan: CodePlan, states: list[_FileState]) -> None:
        for state in states:
            state.build = self._ensure_build(plan, state)
        await self.builder.advance([state.build for state in states if state.build], SLICE_S)
        for state in states:
            if state.build is None:
                continue
            error = state.build.error
            if error is not None:
                state.response = "lost" if isinstance(error, FileLost) else "no"
                state.reason = str(error)
            state.is_stored = state.build.is_stored

    def _ensure_build(self, plan: CodePlan, state: _FileState) -> FragmentBuild | None:
        """Find or start the build of a missing fragment. On failure, set the file's response."""
        file = state.file
        build = self.builder.builds.get(state.row)
        if build is not None:
            return build
        if not file.chunks:
            state.response = "list"
        else:
            try:
                return self.builder.start_build(plan, state.row, state.fragment(plan))
            except DynamoError as error:
                state.response = "no"
                state.reason = str(error)
        return None

    async def _confirm_rows(self, op: KeepFragments, states: list[_FileState]) -> None:
        """Confirm the rows that still exist after all previously submitted jobs."""
        if not states:
            return
        records = self.plans.records
        for state in states:
            records.watches.record_write(op.bucket_id, state.file.key)
        are_committed = await records.submit(
            lambda txn, _: [_claim_row(txn, state) for state in states],
            frees_space=True,
        )
        self._require_terms(op)
        for state, is_committed in zip(states, are_committed, strict=True):
            if state.response == "no":
                self._verifications.pop(state.row, None)
                self.rebalance.schedule_repair(op.bucket_id, state.row)
            elif is_committed:
                state.response = "yes"
                # Free the superseded fragments soon, before the disk fills up.
                for row in state.other_rows if state.build is not None else ():
                    self.rebalance.schedule_repair(op.bucket_id, row)


def _claim_row(txn: Transaction, state: _FileState) -> bool:
    """Protect a fragment from the evidence of earlier deletes. Return True if its row exists."""
    if state.file.dots:
        fragment_rows.add_dots(txn, state.row, state.file.dots)
    return fragment_rows.has_row(txn, state.row)
