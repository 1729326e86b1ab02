"""Measures the membership protocol alone, with up to a thousand simulated members.

The real protocol and the real packets run on a simulated network with latencies of 0.2 to 1 ms.
Times are simulated too, so every machine gives the same results. The three tables take twenty
minutes:

1. Crashes, for clusters of several sizes: the time until the first suspicion, until the first
   member declares the node dead, and until all have. Also the traffic while nothing happens, in
   bytes including IP and UDP headers.
2. Slow members, as in the Lifeguard paper: some members are paused, or get their messages late,
   again and again. The table counts how often a live member is declared dead. "slow" counts slow
   members, and "healthy" counts healthy ones. "h.at h." counts healthy ones that were declared dead
   by healthy ones. For comparison, it also shows plain SWIM with this store's suspicion multiplier,
   and with the paper's (5).
3. Both measurements for several suspicion multipliers (the paper's alpha).
"""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Sequence

import attrs

from dynamo.kernel.gossip.swim.settings import LAN, PROFILES, GossipSettings
from tests.support.swim_network import SwimNetwork

PLAIN = attrs.evolve(LAN, lifeguard=False)
PLAIN_5 = attrs.evolve(LAN, lifeguard=False, suspicion_multiplier=5.0)
CYCLE_SECONDS = 60.0
RUN_SECONDS = 0.064


def grown(seed: int, count: int, settings: GossipSettings) -> tuple[SwimNetwork, list[str]]:
    """Return a running cluster of `count` members that all know each other."""
    net = SwimNetwork(seed, settings, check=False)
    return net, net.grow_hosts(count, 1)


def spread_of(values: Sequence[float]) -> str:
    """Return the median and the 95th percentile, as table cells."""
    ordered = sorted(values)
    high = ordered[min(len(ordered) - 1, int(0.95 * len(ordered)))]
    return f"{statistics.median(ordered):6.2f} {high:6.2f}"


@attrs.frozen
class Crashes:
    """The results of a number of crashes, as the columns of the first table."""

    kills: int
    suspected: str
    first: str
    everywhere: str
    packets: float
    bytes: float

    def line(self, profile: str, count: int) -> str:
        """Return the table row."""
        return (
            f"{profile:>6} {count:6d} {self.kills:6d}   {self.suspected}   {self.first}   "
            f"{self.everywhere}   {self.packets:8.2f} {self.bytes:8.0f}"
        )


def crashes(settings: GossipSettings, count: int, kills: int, per_cluster: int) -> Crashes:
    """Kill members of clusters of `count`, a few in each, one after another."""
    suspected, first, everywhere = [], [], []
    packets = size = 0.0
    for seed in range(kills // per_cluster):
        net, names = grown(seed, count, settings)
        if seed == 0:
            net.reset_counts()
            net.run(10 * settings.probe_interval)
            seconds = 10 * settings.probe_interval * count
            packets, size = sum(net.packets.values()) / seconds, sum(net.bytes.values()) / seconds
        for victim in net.rng.sample(names, per_cluster):
            net.run(settings.probe_interval * net.rng.random())
            start = net.now
            net.kill(victim)
            left = {node.name for node in net.up}
            mark = len(net.seen)

            def done(net: SwimNetwork = net, victim: str = victim, left: set[str] = left) -> bool:
                if net.seen and net.seen[-1].name == victim and net.seen[-1].event == "failed":
                    left.discard(net.seen[-1].observer)
                return not left

            assert net.run_until(start + 300, done)
            events = [s for s in net.seen[mark:] if s.name == victim]
            suspected.append(next(s.at for s in events if s.event == "suspected") - start)
            first.append(next(s.at for s in events if s.event == "failed") - start)
            everywhere.append(net.now - start)
            net.run(5 * settings.gossip_interval)
    return Crashes(
        len(first), spread_of(suspected), spread_of(first), spread_of(everywhere), packets, size
    )


Counts = tuple[int, int, int]


def stalls(settings: GossipSettings, count: int, slow: int, pause: float, *, clock: bool) -> Counts:
    """Count how often live members are declared dead while `slow` of them stop again and again.

    With `clock`, a stopped member still notices that time passes, but gets its messages late. The
    result has the counts for slow members, for healthy ones, and for healthy ones by healthy ones.
    """
    net, names = grown(slow, count, settings)
    ill = set(names[:slow])
    start = net.now
    while net.now < start + CYCLE_SECONDS:
        for name in names[:slow]:
            (net.hold if clock else net.pause)(name, pause)
        net.run(pause + RUN_SECONDS)
    failed = net.events("failed")
    healthy = [s for s in failed if s.name not in ill]
    return len(failed) - len(healthy), len(healthy), sum(s.observer not in ill for s in healthy)


def table_of_crashes(quick: bool) -> None:
    """Print the first table."""
    print("\n1. Crashes: seconds to first suspicion, first verdict, verdict at all members")
    print("              n  kills     suspected   first verdict          at all   per member, s")
    print("                        median  95 %    median  95 %    median  95 %   packets   bytes")
    plan = [(10, 60, 2), (15, 100, 2), (100, 40, 4), (1000, 10, 10)]
    for profile in ("lan", "local"):
        for count, kills, per_cluster in plan[: 2 if quick else 4]:
            found = crashes(PROFILES[profile], count, kills, per_cluster)
            print(found.line(profile, count), flush=True)
    if not quick:
        print(crashes(PROFILES["wan"], 100, 20, 4).line("wan", 100), flush=True)


def table_of_stalls(quick: bool) -> None:
    """Print the second table."""
    plans = [
        (32 if quick else 128, (1, 4) if quick else (1, 2, 4, 8, 16, 32), (2.048, 8.192), True),
        (16, (3, 4), (2.048, 8.192), False),
    ]
    for count, numbers, pauses, clock in plans:
        what = "messages held for D s" if clock else "stopped for D s"
        print(f"\n2. {count} members, C of them {what}, then running for {RUN_SECONDS} s,")
        print(f"   in cycles for {CYCLE_SECONDS:.0f} s: failure events about live members")
        print("               plain SWIM, 1.6           plain SWIM, 5          with Lifeguard, 1.6")
        print(
            "   C      D    slow healthy h.at h.     slow healthy h.at h.     slow healthy h.at h."
        )
        for pause in pauses:
            for slow in numbers:
                cells = [stalls(s, count, slow, pause, clock=clock) for s in (PLAIN, PLAIN_5, LAN)]
                line = "  ".join(f"{a:7d} {b:7d} {c:7d}" for a, b, c in cells)
                print(f"{slow:4d} {pause:6.3f} {line}", flush=True)


def table_of_multipliers(quick: bool) -> None:
    """Print the third table."""
    count = 32 if quick else 128
    slow = count // 16
    print(
        f"\n3. {count} members by suspicion multiplier; beside it messages held: C {slow}, D 8.192"
    )
    print("  mult   verdict at all: median   95 %     slow healthy h.at h.")
    for multiplier in (1.0, 1.6, 2.0, 3.0, 4.0, 5.0):
        settings = attrs.evolve(LAN, suspicion_multiplier=multiplier)
        median, high = crashes(settings, count, 20, 4).everywhere.split()
        a, b, c = stalls(settings, count, slow, 8.192, clock=True)
        print(f"{multiplier:6.1f}   {median:>22} {high:>6}   {a:6d} {b:7d} {c:7d}", flush=True)


def main() -> None:
    """Print the tables that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer members and fewer runs")
    parser.add_argument("--table", type=int, choices=(1, 2, 3), help="run only this table")
    chosen = parser.parse_args()
    tables = {1: table_of_crashes, 2: table_of_stalls, 3: table_of_multipliers}
    for number, table in tables.items():
        if chosen.table in (None, number):
            table(chosen.quick)


if __name__ == "__main__":
    main()
