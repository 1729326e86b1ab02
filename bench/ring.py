"""Measures how evenly the ring spreads data, how much a join or a leave moves, and its build time.

The last table compares it with the three strategies of Dynamo §6.2 (figure 8), with 30 nodes, N=3
and metadata of the same size.
"""

import random
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable
from statistics import fmean

from bench.harness.report import format_table, make_parser, publish, say
from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.ring import Ring, RingMember

COPIES = 3
ROWS = [
    (3, 128),
    (3, 1024),
    (5, 256),
    (5, 1024),
    (10, 512),
    (10, 1024),
    (30, 256),
    (30, 1024),
    (30, 2048),
    (30, 4096),
    (100, 1024),
    (100, 4096),
    (100, 8192),
    (100, 16384),
    (300, 4096),
    (300, 16384),
    (300, 32768),
    (1000, 16384),
    (1000, 65536),
]
ZONED = [(6, 512, 3), (9, 1024, 4), (30, 1024, 3), (30, 1024, 4), (30, 1024, 10)]
FEW = [(5, 1024, 1), (10, 1024, 1), (30, 1024, 3), (30, 1024, 4), (100, 1024, 1), (100, 8192, 1)]


def efficiency(loads: list[float], whole: float) -> float:
    """Return the mean load divided by the highest (the paper's load balancing efficiency)."""
    return whole / len(loads) / max(loads)


def pairs(ring: Ring) -> set[tuple[int, str]]:
    return {(p, name) for p in range(ring.partitions) for name in ring.owners(p, ring.copies)}


def measure(size: int, partitions: int, runs: int, zones: int) -> tuple[float, ...]:
    """Return the worst efficiency, the mean moves of a join and a leave, and the seconds to build.

    Efficiency is the share of the fullest node divided by what it holds. One node joins or leaves a
    ring of `size` nodes. The moved data is given as a multiple of that node's share.
    """
    joins, leaves, balance, seconds = [], [], [], []
    for run in range(runs):
        members = [RingMember(f"run{run}-node{i}", f"zone{i % zones}") for i in range(size + 1)]
        started = time.perf_counter()
        ring = Ring(members[:size], partitions, COPIES)
        seconds.append(time.perf_counter() - started)
        balance.append(
            min(ring.share(m.name) / ring.partitions_owned(m.name) for m in ring.members)
        )
        mine = pairs(ring)
        grown = Ring(members, partitions, COPIES)
        joins.append(len(pairs(grown) - mine) / grown.share(members[-1].name))
        if size > COPIES:
            shrunk = Ring(members[: size - 1], partitions, COPIES)
            leaves.append(len(pairs(shrunk) - mine) / ring.share(members[size - 1].name))
    return min(balance), fmean(joins), fmean(leaves or [0.0]), fmean(seconds)


def describe(rows: list[tuple[int, int, int]], runs_of: Callable[[int], int]) -> str:
    """Return the table for rings with these numbers of nodes, partitions and zones."""
    found = []
    for size, partitions, zones in rows:
        runs = runs_of(size * partitions)
        balance, join, leave, seconds = measure(size, partitions, runs, zones)
        figures = [f"{balance:.2f}", f"{join:.2f}", f"{leave:.2f}"]
        say(f"{size} nodes, {partitions} partitions: built in {seconds:.2f} s")
        found.append([size, zones, partitions, *figures])
    head = ["nodes", "zones", "partitions", "efficiency", "join", "leave"]
    return format_table(head, found, labels=0)


def fragment_holders(hosts: int, is_balanced: bool) -> set[tuple[int, str]]:
    """Return the (partition, disk) pairs for 4+2 on hosts with eight equal disks."""
    disks = [
        RingMember(member_name(f"n{host + 1}", at), "", 1.0, 16 * 10**12, at, is_balanced)
        for host in range(hosts)
        for at in range(8)
    ]
    ring = Ring(disks, 1024, COPIES)
    return {(p, name) for p in range(ring.partitions) for name in ring.owners(p, 6)}


def describe_fragments() -> str:
    """Return the table of disk balance and data movement, with and without fragment balancing."""
    rows = []
    for hosts in (6, 10, 12, 30):
        rows.append([str(hosts)])
        for is_balanced in (True, False):
            held, grown = (fragment_holders(count, is_balanced) for count in (hosts, hosts + 1))
            fullest = max(Counter(name for _, name in held).values())
            moved = len(grown - held) / len(grown) * (hosts + 1)
            rows[-1] += [f"{len(held) / (8 * hosts) / fullest:.2f}", f"{moved:.1f}"]
    head = ["nodes", "efficiency", "join", "efficiency, unbalanced", "join, unbalanced"]
    return format_table(head, rows, labels=0)


def walk(tokens: list[tuple[float, int]], start: int) -> list[int]:
    """Return the first distinct nodes from the index `start` on, in a sorted list of tokens."""
    found: list[int] = []
    for step in range(len(tokens)):
        node = tokens[(start + step) % len(tokens)][1]
        if node not in found:
            found.append(node)
            if len(found) == COPIES:
                break
    return found


def tokens_of(size: int, each: int, rng: random.Random) -> list[tuple[float, int]]:
    return sorted((rng.random(), node) for node in range(size) for _ in range(each))


def strategy_1(size: int, each: int, rng: random.Random) -> float:
    """Return the efficiency of random tokens, with a partition between each two tokens."""
    tokens = tokens_of(size, each, rng)
    loads = [0.0] * size
    for place, (token, _) in enumerate(tokens):
        width = (token - tokens[place - 1][0]) % 1.0
        for node in walk(tokens, place):
            loads[node] += width
    return efficiency(loads, COPIES)


def strategy_2(size: int, each: int, partitions: int, rng: random.Random) -> float:
    """Return the efficiency of random tokens and equal partitions.

    The nodes whose tokens follow the end of a partition own it.
    """
    tokens = tokens_of(size, each, rng)
    places = [token for token, _ in tokens]
    loads = [0.0] * size
    for partition in range(partitions):
        for node in walk(tokens, bisect_right(places, (partition + 1) / partitions)):
            loads[node] += 1
    return efficiency(loads, COPIES * partitions)


def strategy_3(size: int, partitions: int, rng: random.Random) -> float:
    """Return the efficiency of equal partitions with Q/S tokens for each node.

    Each node is the first owner of the same number of random partitions. The further copies go to
    the next distinct nodes.
    """
    dealt = [partition % size for partition in range(partitions)]
    rng.shuffle(dealt)
    tokens = [(0.0, node) for node in dealt]
    loads = [0.0] * size
    for partition in range(partitions):
        for node in walk(tokens, partition):
            loads[node] += 1
    return efficiency(loads, COPIES * partitions)


def strategies(runs: int) -> None:
    """Print the efficiency of the paper's strategies and of this store, by size of the metadata.

    The size is the number of entries that each node keeps. A token with its node is one entry, and
    so is the owner of a partition in strategy 3. This store only keeps one entry for each node. It
    is listed by its number of partitions.
    """
    size = 30
    print(f"\nEfficiency at S={size}, N={COPIES}, mean (lowest) of {runs} runs")
    print("entries  strategy 1     strategy 2     strategy 3     ours")
    for entries in (256, 512, 1024, 2048, 4096, 8192):
        columns: list[list[float]] = [[], [], [], []]
        for run in range(runs):
            rng = random.Random(f"{entries}:{run}")
            columns[0].append(strategy_1(size, max(1, entries // size), rng))
            columns[1].append(strategy_2(size, max(1, entries // size), entries, rng))
            columns[2].append(strategy_3(size, entries, rng))
            ring = Ring([RingMember(f"run{run}-{i}") for i in range(size)], entries, COPIES)
            held = [float(ring.partitions_owned(m.name)) for m in ring.members]
            columns[3].append(efficiency(held, COPIES * entries))
        cells = [f"{sum(c) / runs:.3f} ({min(c):.3f})" for c in columns]
        print(f"{entries:7}  " + "  ".join(cells), flush=True)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--quick", action="store_true", help="a few rings, and fewer runs")
    arguments = parser.parse_args()
    if arguments.quick:
        publish(describe(FEW, lambda work: 3), arguments.page, "ring")
    else:
        rows = [(size, partitions, 1) for size, partitions in ROWS] + ZONED
        table = describe(rows, lambda work: max(2, min(20, 8_000_000 // work)))
        publish(table, arguments.page, "ring")
    print(f"\n{describe_fragments()}")
    strategies(3 if arguments.quick else 20)


if __name__ == "__main__":
    main()
