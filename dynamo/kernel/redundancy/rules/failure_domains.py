"""Groups the hosts that fail together, because they store data on the same device."""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import accumulate

import attrs

from dynamo.kernel.hosts import host_of, hosts_of

INDEPENDENT = -1
"""The domain of a host that shares no device."""


@attrs.frozen(slots=False)
class FailureDomains:
    shared: tuple[tuple[str, ...], ...] = ()
    """The sorted groups of two or more hosts."""

    @classmethod
    def from_devices(cls, devices: Mapping[str, Iterable[str]]) -> FailureDomains:
        """Group the hosts by the ids of their members' devices. An empty id is unknown."""
        first_hosts: dict[str, str] = {}
        groups = {host_of(name): frozenset([host_of(name)]) for name in devices}
        for name, device_ids in devices.items():
            host = host_of(name)
            for device_id in filter(None, device_ids):
                group = groups[host] | groups[first_hosts.setdefault(device_id, host)]
                groups.update(dict.fromkeys(group, group))
        shared_groups = {group for group in groups.values() if len(group) > 1}
        return cls(tuple(sorted(tuple(sorted(group)) for group in shared_groups)))

    def domain_of(self, name: str) -> int:
        """Return the index of a member's group in `shared`, or `INDEPENDENT`."""
        return self._indexes.get(host_of(name), INDEPENDENT)

    def count_spare(self, spare_hosts: int, members: Iterable[str]) -> int:
        """Return how many failures take down at most `spare_hosts` of these members' hosts."""
        return count_spare_domains(spare_hosts, map(self.domain_of, hosts_of(members)))

    @cached_property
    def _indexes(self) -> dict[str, int]:
        return {host: index for index, hosts in enumerate(self.shared) for host in hosts}


def count_spare_domains(spare_hosts: int, domains: Iterable[int]) -> int:
    """Return how many failures take down at most `spare_hosts` of some hosts.

    `domains` has the domain of each of these hosts. A negative number is returned unchanged.
    """
    sizes = Counter(domain for domain in domains if domain != INDEPENDENT).values()
    losses = accumulate([*sorted(sizes, reverse=True), *[1] * spare_hosts])
    return min(spare_hosts, sum(loss <= spare_hosts for loss in losses))
