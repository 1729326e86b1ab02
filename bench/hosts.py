"""Simulates a cluster with many processes per host.

`gossip` runs only the membership protocol, compared with one process per host. It measures idle
traffic, then kills hosts and processes. `files` bootstraps full nodes, stores files, verifies
replica placement, and kills a process and a host under load. Times are virtual, and therefore
machine-independent.
"""

import argparse
import statistics
from collections import Counter

from bench.harness.report import add_quick
from bench.many import share_rings
from dynamo.kernel.hosts import host_of, hosts_of, members_by_host
from sim.node_logs import silence_logs
from sim.shell import Cluster, RequestFailed
from tests.support.swim_network import SwimNetwork

CALM_S, REST_S = 60.0, 1080.0
"""Seconds before and of the count. In the second, each of 160 members has a full exchange."""
KILLS = 3
FILES, REQUESTS = 1000, 100


def gossip(hosts: int, processes: int) -> None:
    """Print what gossip costs a host at rest, and how soon all members know of a death."""
    net = SwimNetwork(1)
    members = members_by_host(net.grow_hosts(hosts, processes))
    net.run(CALM_S)
    net.reset_counts()
    net.run(REST_S)
    packets, size = net.packets.total(), net.bytes.total() + 2 * net.streams.total()
    dead_host, dead_process = [], []
    for own in list(members.values())[-min(KILLS, hosts - 2) :]:
        dead_process.append(net.seconds_until_dead(own[-1:]))
        net.restart(own[-1])
        net.run(10)
        dead_host.append(net.seconds_until_dead(own))
        net.run(10)
    print(
        f"{hosts} x {processes:<3} at rest {packets / hosts / REST_S:5.1f} packets and "
        f"{size / hosts / REST_S:5.0f} B a host and second; all know of a dead host after "
        f"{statistics.mean(dead_host):.1f} s, of a process after "
        f"{statistics.mean(dead_process):.1f} s",
        flush=True,
    )


def files(hosts: int, processes: int) -> None:
    """Print where the copies of files are, and how many requests fail after deaths."""
    share_rings()
    cluster = Cluster(hosts, processes=processes)
    world, ring = cluster.world, cluster.world.node("n1").view.ring
    print(f"founded with {len(ring.members)} members after {cluster.time:.1f} s", flush=True)
    for number in range(FILES):
        cluster.put(f"k{number}", "x", at=world.names[number % len(world.names)])
    cluster.run(1)
    holders: dict[bytes, list[str]] = {}
    for name, machine in world.hosts.items():
        for row, _ in machine.drive.view().scan("records", b""):
            holders.setdefault(row, []).append(name)
    copies = Counter(len(names) for names in holders.values())
    twice = sum(len(hosts_of(names)) < len(names) for names in holders.values())
    print(f"files by number of copies: {dict(copies)}; with two copies on one host: {twice}")
    fullest = max(
        sum(map(ring.partitions_owned, own)) / sum(map(ring.share, own))
        for own in map(ring.members_of, ring.hosts)
    )
    print(f"the fullest host has {fullest:.3f} of its share of {ring.partitions} partitions")
    last = world.names[-1]
    for victim in (last if processes > 1 else f"{last}/1", host_of(last)):
        cluster.kill(victim)
        print(f"{victim} is killed: {refused(cluster)} of {2 * REQUESTS} requests fail", flush=True)


def refused(cluster: Cluster) -> int:
    """Write and read files for five seconds through the first host. Return how often it failed."""
    entries, failures = cluster.world.processes_of("n1"), 0
    for number in range(REQUESTS):
        key, at = f"k{number}", entries[number % len(entries)]
        try:
            cluster.put(key, "y", at=at)
            failures += cluster.get(key, at=at).siblings != [b"y"]
        except RequestFailed:
            failures += 1
        cluster.run(5 / REQUESTS)
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=10, help="3 or more")
    parser.add_argument("--processes", type=int, default=16)
    parser.add_argument("--only", choices=("gossip", "files"))
    add_quick(parser, hosts=3, processes=2)
    asked = parser.parse_args()
    silence_logs()
    if asked.only != "files":
        gossip(asked.hosts, 1)
        gossip(asked.hosts, asked.processes)
    if asked.only != "gossip":
        files(asked.hosts, asked.processes)


if __name__ == "__main__":
    main()
