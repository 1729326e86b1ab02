"""Plans the changes of one bucket. The node's own rules judge each step."""

from collections.abc import Iterator, Mapping
from shlex import quote
from typing import Any

import attrs

from dynamo import api
from dynamo.api.route import Route
from dynamo.api.settings import Settings
from dynamo.cli.apply.rules.declaration import BUCKET_SETTINGS, Entry
from dynamo.cli.apply.rules.descriptions import describe_change
from dynamo.cli.apply.rules.documents import encode_policy, normalize_policy
from dynamo.cli.apply.rules.leftovers import review_public_access
from dynamo.cli.apply.rules.mappings import BLOCK_FLAGS
from dynamo.cli.apply.rules.state import Json, State, has_public_policy
from dynamo.cli.apply.rules.steps import Change, Note, Phase, Plan, RetentionChange, Step, locate
from dynamo.cli.settings_preview import preview_change
from dynamo.cli.version_retention import list_earlier_expiries
from dynamo.errors import CallersFault
from dynamo.kernel.model.formats.settings import APPLY_FIELDS
from dynamo.kernel.model.merging.merged_settings import PROPERTY_DEFAULTS
from dynamo.text.bucket_kinds import (
    S3_NAME_RULE,
    S3_PROPERTIES,
    advise_conversion,
    is_s3_bucket_name,
)

_BLOCK = "public_access_block"
_WITH_OWN_STEPS = ("public", "default_retention", "website", "policy", _BLOCK, "code", "code_after")
"""The settings whose place in a plan matters. All others change in two requests."""

_PLAIN = [name for name in BUCKET_SETTINGS if name not in _WITH_OWN_STEPS]
_PROPERTIES = [name for name in _PLAIN if APPLY_FIELDS[name] in PROPERTY_DEFAULTS]
_SETTINGS = [name for name in _PLAIN if name not in _PROPERTIES]
_ROUTES: Mapping[str, Route[..., Any]] = {
    "": api.buckets.change_bucket,
    "settings": api.settings.change_settings,
    "code": api.erasure_coding.set_code,
}
_FILE_NAMES = {field: name for name, field in APPLY_FIELDS.items()}
_PUBLIC_LEVELS = (None, "read", "list")


def plan_bucket(plan: Plan, bucket: Entry, state: State, force: bool) -> None:
    existing = state.buckets.get(bucket.name)
    current = existing or {**preview_change(bucket.name, None, S3_PROPERTIES).state, "code": "off"}
    planner = _BucketPlanner(bucket, current)
    steps = sorted(planner.list_steps(is_new=existing is None), key=lambda step: step.phase)
    plan.steps += [*steps, *planner.change(Phase.CODES, "code", "code", "code_after", force=force)]
    plan.blockers += _check_kind(bucket, state, force)
    if planner.is_changed("default_retention"):
        old, new = (settings["default_retention"] for settings in (current, bucket.settings))
        plan.retentions.append(RetentionChange(bucket.name, old, new))
    _check_keep_old(plan, bucket, current)
    result = current
    for step in steps:
        try:
            result = preview_change(bucket.name, result, step.body or {}).state
        except CallersFault as error:
            plan.blockers.append(note_refusal(step, str(error)))
            return
    plan.blockers += _check_versioning(bucket, current, result)
    plan.warnings += _review_steps(bucket, state, steps)
    plan.warnings += _review_omissions(bucket, current, result)
    review_public_access(plan, bucket, result, state)


def note_refusal(step: Step, reason: str, subject: str = "") -> Note:
    """Place the reason for which a node refuses a step at the setting that it probably means."""
    names = [_FILE_NAMES.get(field, field) for field in step.body or ()]
    names.sort(key=lambda name: name.replace("_", " ") not in reason.lower())
    line = step.entry.line_of(names[0]) if names else step.entry.source.line
    advice = reason.replace("ask again with force", "add --force")
    return Note(line, f"The {step.entry.subject} cannot be changed. {advice}", subject == "force")


@attrs.frozen
class _BucketPlanner:
    bucket: Entry
    current: Json

    def list_steps(self, *, is_new: bool) -> Iterator[Step]:
        declared = self.bucket.settings
        if is_new:
            changes, body = self._compare(*_PROPERTIES)
            step = self._make_step(
                Phase.BUCKETS, "", [Change("create"), *changes], {**S3_PROPERTIES, **body}
            )
            yield attrs.evolve(step, method="PUT")
        else:
            yield from self.change(Phase.BUCKETS, "", *_PROPERTIES)
        if declared.get("versioning") == "paused" and self.current["versioning"] == "off":
            yield self._make_step(Phase.BUCKETS, "settings", [], {"versioning": "on"})
        if self.current["default_retention"]:
            yield from self.change(Phase.BUCKETS, "settings", *_SETTINGS)
            yield from self.change(Phase.PROTECTION, "settings", "default_retention")
        else:
            yield from self.change(Phase.BUCKETS, "settings", *_SETTINGS, "default_retention")
        old_level, new_level = (
            _PUBLIC_LEVELS.index(s.get("public")) for s in (self.current, declared)
        )
        yield from self.change(
            Phase.PUBLIC_ACCESS if new_level > old_level else Phase.BUCKETS, "", "public"
        )
        phase = Phase.PUBLIC_ACCESS if declared.get("website") else Phase.BUCKETS
        yield from self.change(phase, "settings", "website")
        yield from self.change(Phase.BUCKET_POLICIES, "settings", "policy")
        if self.is_changed(_BLOCK):
            yield from self._change_block()

    def _change_block(self) -> Iterator[Step]:
        """Set flags first, and clear them last. `BlockPublicPolicy` lets the file's policy pass."""
        old, new = (
            settings.get(_BLOCK) or dict.fromkeys(BLOCK_FLAGS.values(), False)
            for settings in (self.current, self.bucket.settings)
        )
        strictest = {flag: old[flag] or new[flag] for flag in old}
        stages = {Phase.BUCKETS: strictest}
        if has_public_policy(self.bucket.name, self._compare("policy")[1]):
            flag = "block_public_policy"
            stages[Phase.BUCKETS] = strictest | {flag: old[flag]}
            stages[Phase.PROTECTION] = strictest | {flag: old[flag] and new[flag]}
        for phase, block in (stages | {Phase.PUBLIC_ACCESS: new}).items():
            if block == new:
                yield from self.change(phase, "settings", _BLOCK)
                return
            if block != old:
                yield self._make_step(phase, "settings", [], {_BLOCK: block})
            old = block

    def change(self, phase: Phase, route: str, *names: str, **options: Any) -> Iterator[Step]:
        """Yield a request for those of the settings `names` that differ, if any do."""
        changes, body = self._compare(*names)
        if changes:
            yield self._make_step(phase, route, changes, body | options)

    def is_changed(self, name: str) -> bool:
        return bool(self._compare(name)[0])

    def _compare(self, *names: str) -> tuple[list[Change], dict[str, Any]]:
        """Return the descriptions and the request body for the settings that differ."""
        changes = []
        body = {}
        for name in (name for name in names if name in self.bucket.settings):
            field = APPLY_FIELDS[name]
            old = self.current.get(field)
            new = self.bucket.settings[name]
            value = _encode_value(name, new)
            if name == "policy":
                old, new = map(normalize_policy, (old, new))
            elif name == "versioning" and new != "paused":
                old = old == "on"
            if new != old:
                changes.append(describe_change(name, old, new))
                body[field] = value
        return changes, body

    def _make_step(self, phase: Phase, route: str, changes: list[Change], body: Json) -> Step:
        target = locate(_ROUTES[route], self.bucket.name)
        probe = {"bucket": self.bucket.name, route or "properties": body}
        return Step(phase, self.bucket, changes, *target, body, probe)


def _encode_value(name: str, value: Any) -> Any:
    if name == "versioning":
        return {True: "on", False: "off"}.get(value, value)
    if name == "policy" and value:
        return encode_policy(value)
    if name == "website" and value and "moved" not in value:
        return {"rules": [], **value}  # The node keeps the rules that a request omits.
    return value


def _check_kind(bucket: Entry, state: State, force: bool) -> Iterator[Note]:
    """Refuse a creation or a conversion that the node accepts, but that is probably a mistake."""
    name = bucket.name
    conflicts = bucket.settings.get("conflicts")
    if (current := state.buckets.get(name)) is None:
        if name in state.deleted_buckets and not force:
            yield Note(
                bucket.source.line,
                f"{name} was deleted, and `dynamo bucket undelete {quote(name)}` can still restore "
                "it. To create an empty bucket instead, add --force.",
                needs_force=True,
            )
        if not is_s3_bucket_name(name) and conflicts is None:
            yield Note(bucket.source.line, f"The name of a new S3 bucket has {S3_NAME_RULE}.")
    elif current["conflicts"] == "siblings" and conflicts == "latest" and not force:
        message = "keep only the newest one with `conflicts: latest`. To accept it, add --force"
        message = f"Files in {name} with siblings {message}."
        yield Note(bucket.line_of("conflicts"), message, needs_force=True)


def _check_keep_old(plan: Plan, bucket: Entry, current: Json) -> None:
    """Report the rules that the file does not name, and that would override its `keep_old`."""
    if "keep_old" in bucket.settings:
        rules = Settings(
            lifecycle=current.get("lifecycle", {}), other_rules=current.get("other_rules", [])
        )
        retention = bucket.settings["keep_old"]
        for expiry in list_earlier_expiries(rules, retention and retention["days"]):
            message = f"{expiry.describe()} Give {bucket.name} a `lifecycle` without it."
            notes = plan.blockers if expiry.is_bucket_wide else plan.warnings
            notes.append(Note(bucket.line_of("keep_old"), message))


def _check_versioning(bucket: Entry, current: Json, result: Json) -> Iterator[Note]:
    """Refuse a new `keep_old` that would keep nothing."""
    is_new = result["old_versions"] not in (None, current["old_versions"])
    if is_new and result["versioning"] == "off" and "keep_old" in bucket.source.fields():
        message = f"keep_old keeps nothing in {bucket.name}, because versioning is off."
        yield Note(bucket.line_of("keep_old"), f"{message} Add `versioning: on`.")


def _review_steps(bucket: Entry, state: State, steps: list[Step]) -> Iterator[Note]:
    """Return the node's warnings about the steps as a whole, so none concerns an interim state."""
    body = {field: value for step in steps for field, value in (step.body or {}).items()}
    if body.get(_BLOCK) and has_public_policy(bucket.name, body):
        # A single request cannot set both this flag and the policy.
        body[_BLOCK] = {**body[_BLOCK], "block_public_policy": False}
    existing = state.buckets.get(bucket.name)
    preview = preview_change(bucket.name, existing, body, state.survey.default_n)
    for warning in (*preview.warnings, *preview.contradictions):
        name = _FILE_NAMES.get(warning.setting, warning.setting)
        if name == "lifecycle" and name not in bucket.settings:
            name = "keep_old"
        is_unused_origin = (warning.kind, warning.setting) == ("no_effect", "cors")
        yield Note(bucket.line_of(name), warning.message, fails_strict=not is_unused_origin)


def _review_omissions(bucket: Entry, current: Json, result: Json) -> Iterator[Note]:
    fields = bucket.source.fields()
    if result["conflicts"] == "siblings" and not {"conflicts", "versioning"} & fields.keys():
        message = f"{bucket.name} keeps siblings, and so refuses conditional writes."
        yield Note(bucket.source.line, f"{message} {advise_conversion(bucket.name)}")
    if current["old_versions"] and not result["old_versions"] and "keep_old" not in fields:
        retention = f"keep_old: {current['old_versions']['days']}d"
        message = f"lifecycle replaces all rules of {bucket.name}, and so removes `{retention}`."
        yield Note(bucket.line_of("lifecycle"), f"{message} To keep it, add that line.")
