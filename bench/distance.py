"""Counts the round trips that S3 requests need in a cluster of three distant sites.

The nodes run in the simulator, so every machine gives the same result. It includes simulated disk
time, but neither CPU time nor TCP slow start, which both add to large transfers on a real network.
"""

import argparse
from functools import partial

from bench.harness.report import add_quick
from sim import node_logs
from tests.support.distant_sites import KIB, MIB, DistantSites


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rtt", type=float, default=100, help="round-trip time in milliseconds")
    parser.add_argument("--mib", type=int, default=64, help="the size of the largest PUT")
    add_quick(parser, mib=2)
    options = parser.parse_args()
    node_logs.silence_logs()
    sites = DistantSites(options.rtt / 1000)
    count = sites.count_round_trips
    put, get = partial(sites.put, 2 * KIB), partial(sites.send, "GET")
    results = {
        "PUT 2 KiB": count(put),
        "GET 2 KiB": count(get),
        "PUT 2 KiB, 16 clients": count(put, clients=16, repeats=10),
        "GET 2 KiB, 16 clients": count(get, clients=16, repeats=10),
        "list": count(lambda _: get("?list-type=2&prefix=0")),
        "DELETE": count(partial(sites.send, "DELETE")),
        "PUT 200 KiB": count(partial(sites.put, 200 * KIB)),
        "multipart upload, one part": count(sites.put_multipart),
        f"PUT {options.mib} MiB": count(partial(sites.put, options.mib * MIB), repeats=1),
    }
    print("| Request | Round trips |\n| --- | ---: |")
    for name, round_trips in results.items():
        print(f"| {name} | {round_trips:.1f} |")


if __name__ == "__main__":
    main()
