"""Tracks, through gossip, whether the members are ready for the next stage of a ring change.

A member that is up but blocked, by a closed port or a full disk, counts as down after a few seconds
and recovers its data later.
"""

from collections.abc import Callable
from functools import partial
from shlex import quote
from typing import Protocol

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.hosts import hosts_of, matches_member_or_host, members_by_host
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.data_requirements import (
    find_stale_owners,
    owners_of_unpulled_partition,
)
from dynamo.kernel.ring.layout.layout import (
    Layout,
    MissingStep,
    count_hosts,
    describe_awaited_members,
    missing_step,
    without_members,
)
from dynamo.kernel.ring.layout.paxos import acceptors
from dynamo.kernel.ring.ring import Ring
from dynamo.log import make_logger
from dynamo.text.phrases import format_names

LOG_AFTER_S = 5.0
"""Seconds for which a change must wait for the same reason before the reason is logged."""

FOLLOW_S = 3.0
"""How long a ring change waits for a blocked member, which may still drain its older requests."""

POLL_S = 2.0
"""Polling interval for a member that delays a ring change, per 100 members."""

DISK_BLOCKER = "its disk is full or fails"
"""Reported by a member whose disk blocks a ring change. Peers compare the text; do not change
it."""

log = make_logger()


class OwnProgress(Protocol):
    """This node's progress through a ring change, as implemented by `LayoutService`."""

    acked_version: int
    synced: int
    ring: Ring
    second_ring: Ring | None


class ProgressSource(Protocol):
    """The knowledge about members and buckets that `LayoutProgress` needs."""

    def record(self, name: str) -> MemberRecord | None:
        """Return another member's gossip record, or None."""

    def copy_counts(self) -> frozenset[int]:
        """Return the distinct replication factors of all buckets."""

    def blocker(self, name: str) -> str:
        """Return why a live member cannot take part in a ring change, or ""."""

    def poll_member(self, name: str) -> None:
        """Refresh a member's state, so that `blocker` is up to date."""


class LayoutProgress:
    """The progress of all members through the current ring change."""

    def __init__(self, me: str, host: ProgressSource, local_progress: OwnProgress) -> None:
        self._me = me
        self._host = host
        self._local_progress = local_progress
        self._without_data_cache: tuple[object, tuple[str, ...]] = (None, ())
        """Cache key and result of `_owners_without_data`."""
        self._stale_owners_cache: tuple[object, tuple[str, ...]] = (None, ())
        """Cache key and result of `stale_owners`."""
        self._last_check: tuple[int, float] = (0, 0.0)
        """(layout version, time) of the last check for why the ring change is blocked."""
        self._wait_reason = self._logged_reason = ""
        self._last_match = {"use": "", "ready": ""}
        """Per check, the last member that failed it. Testing it first keeps checks cheap."""
        self._pending_since: tuple[int, float] = (0, 0.0)
        """The current layout version, and when this node first observed it."""
        self._overdue_version = 0
        """The latest layout version for which the wait for blocked members has timed out."""
        self._polled_at = 0.0

    def track_layout(self, layout: Layout, now: float) -> None:
        """Track how long the layout has been pending, and poll the member that delays it."""
        if self._pending_since[0] != layout.version:
            self._pending_since = (layout.version, now)
        if now < self._pending_since[1] + FOLLOW_S:
            return
        self._overdue_version = layout.version
        if now >= self._polled_at + POLL_S * max(1, len(layout.members) / 100):
            self._polled_at = now
            if not self.is_acked_by_all(layout):
                self._host.poll_member(self._last_match["use"])
            elif not self._are_all_members_ready(layout):
                self._host.poll_member(self._last_match["ready"])
                if layout.is_decommissioning(self._last_match["ready"]):
                    self._poll_new_owner(layout)

    def _poll_new_owner(self, layout: Layout) -> None:
        """Poll a member that is still copying. A leaving member makes no progress meanwhile."""
        names = (member.name for member in layout.next_members)
        if name := next((name for name in names if self._missing_step(layout, name) == "data"), ""):
            self._host.poll_member(name)

    def acked_layout(self, name: str) -> int:
        """Return the layout version that all requests of a member use, or 0 if it is unknown."""
        if name == self._me:
            return self._local_progress.acked_version
        record = self._host.record(name)
        return record.layout if record is not None else 0

    def synced_layout(self, name: str) -> int:
        """Return the latest layout version for which a member has received all its data."""
        if name == self._me:
            return self._local_progress.synced
        record = self._host.record(name)
        return record.synced if record is not None else 0

    def is_running(self, name: str) -> bool:
        """Return True if a member is believed to be up."""
        record = self._host.record(name)
        return name == self._me or (record is not None and record.is_running)

    def is_awaited(self, layout: Layout, name: str) -> bool:
        """Return True if a ring change must wait for this member: it is up and not blocked."""
        if name == self._me:
            return True
        is_overdue = self._overdue_version == layout.version
        return self.is_running(name) and not (is_overdue and self._host.blocker(name))

    def can_agree(self, layout: Layout) -> bool:
        """Return True if enough members are up to decide on a layout.

        This node's own vote may not count, so either a majority without it or all members are
        needed. A proposal that cannot be decided would only disturb those of others.
        """
        names = [name for name in layout.hosts if name != self._me]
        running_count = sum(self.is_running(name) for name in names)
        return running_count == len(names) or running_count >= majority(len(layout.hosts))

    def is_acked_by_all(self, layout: Layout) -> bool:
        """Return True if all live members use this layout."""
        return not self._any_member("use", layout, lambda name: self._is_behind(layout, name))

    def lagging_members(self, layout: Layout) -> list[str]:
        """Return the live members that still use an earlier layout. After one more change their
        requests would be refused.

        A member that has just started has not reported its layout yet, and is not included.
        """
        names = layout.names()
        return [name for name in names if self._is_behind(layout, name) and self.acked_layout(name)]

    def can_advance(self, layout: Layout) -> bool:
        """Return True if the ring change can advance to its next stage."""
        if not self._are_all_members_ready(layout) or self.stale_owners(layout):
            return False
        return not self._owners_without_data(layout)

    def can_drop_old_ring(self, layout: Layout, lost_host: str) -> bool:
        """Return True if only down owners block the last stage, and one is on `lost_host`."""
        is_ready_to_finish = layout.stage == "going" and self._are_all_members_ready(layout)
        return is_ready_to_finish and any(
            matches_member_or_host(name, lost_host) for name in self.stale_owners(layout)
        )

    def missing_members(self, layout: Layout) -> list[str]:
        """Return the down or blocked members that prevent the ring change from advancing."""
        return sorted(
            {name for names in self._blockers_by_reason(layout).values() for name in names}
        )

    def waits_for(self, layout: Layout) -> list[str]:
        """Return human-readable reasons why the ring change cannot advance."""
        remedy = partial(self._describe_remedy, layout)
        reasons = [
            " ".join([template.format(format_names(hosts)), *map(remedy, hosts.items())])
            for template, names in self._blockers_by_reason(layout).items()
            if (hosts := members_by_host(names))
        ]
        if any(map(layout.in_ring, self.missing_members(layout))):
            return reasons  # The others may only wait for that owner, so their names would mislead.
        missing_steps = ((name, self._missing_step(layout, name)) for name in layout.names())
        return [*reasons, *describe_awaited_members(layout, missing_steps)]

    def _blockers_by_reason(self, layout: Layout) -> dict[str, list[str]]:
        """Return the members that block the ring change, keyed by message template."""
        if layout.stage == "steady":
            return {}
        missing_steps = {name: self._missing_step(layout, name) for name in layout.names()}
        absent = [name for name, step in missing_steps.items() if step == "presence"]
        leavers = [name for name in absent if layout.in_ring(name)]
        if "data" in missing_steps.values():
            leavers += [
                name
                for name in missing_steps
                if layout.is_decommissioning(name)
                and not self.is_running(name)
                and not missing_steps[name]
            ]
        unsynced_owners = self._owners_without_data(layout)
        blockers = {
            "{} must be up to join.": [name for name in absent if not layout.in_ring(name)],
            "{} must hand over data before leaving.": leavers,
            "Only {} can take over some of the data.": (
                []
                if any(self.is_awaited(layout, name) for name in unsynced_owners)
                else list(unsynced_owners)
            ),
            "Without {}, some files lack a majority of their replicas.": list(
                self.stale_owners(layout)
            ),
            "Without {}, too few members are up to vote.": self._missing_voters(layout),
        }
        reported_names: set[str] = set()
        for template, names in blockers.items():  # One reason is enough for each member.
            blockers[template] = [name for name in names if name not in reported_names]
            reported_names.update(names)
        return {template: names for template, names in blockers.items() if names}

    def _missing_voters(self, layout: Layout) -> list[str]:
        """Return the hosts that are down and not being removed, if the others are no majority."""
        voters, quorum = acceptors(layout, layout, self._me)
        down_voters = [name for name in sorted(voters) if not self.is_running(name)]
        if len(voters) - len(down_voters) >= quorum:
            return []
        return [name for name in down_voters if name not in layout.removed]

    def _can_remove_alone(self, layout: Layout, host: str) -> bool:
        """Return True if no other host is down, and enough hosts would remain without this one."""
        other_hosts = [name for name in hosts_of(layout.names()) if name != host]
        if not all(self.is_running(name) or name in layout.removed for name in other_hosts):
            return False
        remaining_members = without_members(layout.next_members, host)
        copies = max(self._host.copy_counts(), default=1)
        are_enough = (
            remaining_members == layout.next_members or count_hosts(remaining_members) >= copies
        )
        return are_enough and not self._missing_voters(layout)

    def _describe_remedy(self, layout: Layout, blocked_host: tuple[str, tuple[str, ...]]) -> str:
        """Return advice for the operator about a host whose members block a ring change."""
        host, (name, *_) = blocked_host
        if not self.is_running(name) and self.is_running(host):
            if any(
                m.size and matches_member_or_host(m.name, host)
                for m in self._local_progress.ring.members
            ):
                return f"Its disk {name} is down. `dynamo doctor` says what to do."
            return f"Its process {name} is down. The log of {host} says why."
        if not self.is_running(name):
            advice = "replace or remove it as `dynamo doctor` advises."
            if self._can_remove_alone(layout, host):
                advice = (
                    "remove it, which loses the files that no other node has: "
                    f"`dynamo ring remove {quote(host)}`."
                )
            return f"{host} is down. Start it again. If it is permanently lost, {advice}"
        return f"{name} is up, but {self._host.blocker(name)}. `dynamo doctor` says what to do."

    def log_waiting(self, layout: Layout, now: float) -> None:
        """Log why a ring change is blocked, once the reason has persisted. Call periodically."""
        if self._last_check[0] != layout.version:
            self._last_check = (layout.version, now)
            self._wait_reason = ""
            self._logged_reason = ""
        if now < self._last_check[1] + LOG_AFTER_S:
            return
        self._last_check = (layout.version, now)
        previous_reason, self._wait_reason = self._wait_reason, " ".join(self.waits_for(layout))
        # Log each reason once, and only if it is unchanged since the last check.
        if self._wait_reason and self._wait_reason == previous_reason != self._logged_reason:
            self._logged_reason = previous_reason
            log.info("The ring change is waiting: {why}", why=previous_reason)

    def stale_owners(self, layout: Layout) -> tuple[str, ...]:
        """Return unavailable owners that could still form a quorum on the old ring, or ().

        They may not know that reads have switched, so the old ring stays until enough have
        acknowledged.
        """
        local_progress = self._local_progress
        is_draining = layout.stage == "going"
        if layout.stage == "steady" or local_progress.second_ring is None:
            return ()
        followers = frozenset(
            name
            for name in layout.names()
            if self.is_awaited(layout, name)
            or (is_draining and self.acked_layout(name) >= layout.version)
            or self._can_skip_full_member(layout, name)
        )
        # The result is kept for the same reason as in `_owners_without_data`.
        cache_key = (layout.version, self._host.copy_counts(), followers)
        if self._stale_owners_cache[0] != cache_key:
            stale_owners = find_stale_owners(
                local_progress.second_ring if is_draining else local_progress.ring,
                local_progress.ring if is_draining else local_progress.second_ring,
                cache_key[1],
                removed=layout.removed,
                will_follow=followers.__contains__,
            )
            self._stale_owners_cache = cache_key, stale_owners
        return self._stale_owners_cache[1]

    def _can_skip_full_member(self, layout: Layout, name: str) -> bool:
        """Return True if the ring can switch without waiting for this member's full disk.

        The member must have stored the layout. It must also have all its data, unless the change
        only adds members or removes dead ones: freeing space may then depend on the switch.
        """
        if self._host.blocker(name) != DISK_BLOCKER or self.acked_layout(name) < layout.version:
            return False
        if self.synced_layout(name) >= layout.version:
            return True
        changed_members = [member for member in layout.names() if layout.role(member) != "active"]
        leavers = (member for member in changed_members if layout.role(member) == "leaving")
        are_dead = all(
            member in layout.removed and not self.is_running(member) for member in leavers
        )
        return bool(changed_members) and are_dead and self._overdue_version == layout.version

    def _are_all_members_ready(self, layout: Layout) -> bool:
        """Return True if all members are ready for the next stage of the ring change."""
        return not self._any_member(
            "ready", layout, lambda name: self._missing_step(layout, name) != ""
        )

    def _is_behind(self, layout: Layout, name: str) -> bool:
        return self.acked_layout(name) < layout.version and self.is_awaited(layout, name)

    def _missing_step(self, layout: Layout, name: str) -> MissingStep:
        is_up = self.is_awaited(layout, name)
        if layout.role(name) == "joining":
            # A blocked joining member would be assigned replicas that it cannot store.
            is_up = is_up and not self._host.blocker(name)
        elif name == self._me and self._can_skip_full_member(layout, name):
            return ""  # Otherwise each full member would wait for itself, and none would propose.
        acked_version = self.acked_layout(name)
        synced_version = self.synced_layout(name)
        return missing_step(
            layout, name, is_up=is_up, acked_version=acked_version, synced_version=synced_version
        )

    def _owners_without_data(self, layout: Layout) -> tuple[str, ...]:
        """Return the pending owners of a partition whose data none of them has pulled yet. The
        change waits until one of them is up."""
        local_progress = self._local_progress
        if layout.stage != "coming" or local_progress.second_ring is None:
            return ()
        names = layout.names()
        copy_counts = self._host.copy_counts()
        synced_members = frozenset(
            [name for name in names if self.synced_layout(name) >= layout.version]
        )
        awaited_members = frozenset([name for name in names if self.is_awaited(layout, name)])
        full_members = frozenset(
            [name for name in names if self._can_skip_full_member(layout, name)]
        )
        # Comparing two rings is slow, so the result is kept until one of these values changes.
        cache_key = (layout.version, copy_counts, synced_members, awaited_members, full_members)
        if self._without_data_cache[0] != cache_key:
            unsynced_owners = owners_of_unpulled_partition(
                local_progress.ring,
                local_progress.second_ring,
                copy_counts,
                removed=layout.removed,
                is_up=awaited_members.__contains__,
                is_synced=synced_members.__contains__,
                full_members=full_members,
            )
            self._without_data_cache = cache_key, unsynced_owners
        return self._without_data_cache[1]

    def _any_member(self, check: str, layout: Layout, predicate: Callable[[str], bool]) -> bool:
        """Return True if any member satisfies the predicate. The previous match is tested first."""
        last_match = self._last_match[check]
        if last_match and layout.has_member(last_match) and predicate(last_match):
            return True
        self._last_match[check] = next((name for name in layout.names() if predicate(name)), "")
        return self._last_match[check] != ""
