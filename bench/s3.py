"""Compares the cost of PUT and GET through S3 and through `/v1`, in the same bucket.

32 clients alternate between the APIs with 4 KiB objects, on three nodes that verify every
signature. An additional run measures create-if-absent PUTs.
"""

from functools import partial

from bench.harness.clusters import S3_PROPERTIES, running_cluster
from bench.harness.costs import format_ratio, take_turns
from bench.harness.report import add_quick, format_table, make_parser, publish

WARM_S = 2.0
METHODS = ("PUT", "GET")


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=1.0, help="how long each load runs")
    add_quick(parser, rounds=2)
    arguments = parser.parse_args()
    with running_cluster(s3=True, keys=True) as cluster:
        cluster.add_bucket("bench", S3_PROPERTIES)
        plain = cluster.workload("bench", prefix="v1-")
        s3 = cluster.workload("bench", is_s3=True, prefix="s3-")
        s3.run("PUT", WARM_S)
        loads = {
            (method, api): partial(workload.run, method, arguments.seconds)
            for api, workload in (("/v1", plain), ("S3", s3))
            for method in METHODS
        }
        loads["PUT", "if"] = partial(loads["PUT", "S3"], headers={"If-None-Match": "*"})
        costs = take_turns(loads, arguments.rounds)
    rows = []
    for method in METHODS:
        pair = costs[method, "S3"], costs[method, "/v1"]
        rows.append([f"{method} through S3", "through `/v1`", format_ratio(*pair)])
    conditional = format_ratio(costs["PUT", "if"], costs["PUT", "S3"])
    rows.append(["PUT with `If-None-Match: *`", "without", conditional])
    head = ["4 KiB, 32 clients", "Compared with", "CPU ratio"]
    publish(format_table(head, rows, labels=2), arguments.page, "s3")


if __name__ == "__main__":
    main()
