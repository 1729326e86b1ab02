"""Values of `tolerance`, and what `dynamo status` and the console say about them."""

from typing import Any


def _figures(durability: int, availability: int, **fields: Any) -> dict[str, Any]:
    return {"durability": durability, "availability": availability, **fields}


_ONE_MAY_STOP = "1 node may stop without failing requests. Data survives the loss of 2 nodes."
_NONE_MAY_STOP = "Requests may fail if a node stops. Data may not survive the loss of a node."
_PAIR = [["n1", "n2"]]

TOLERANCE_TEXTS = [
    (_figures(2, 1), _ONE_MAY_STOP),
    (_figures(0, 0), _NONE_MAY_STOP),
    (
        _figures(-1, -1, s3_availability=-1),
        "Some requests already fail. Some data is missing or not verified.",
    ),
    (
        _figures(-1, 0, unverified=True),
        "Requests may fail if a node stops. Redundancy is not verified yet.",
    ),
    (
        _figures(1, 1, s3_availability=0),
        "1 node may stop without failing requests, or none with S3 clients. "
        "Data survives the loss of 1 node.",
    ),
    (
        _figures(1, 0, s3_availability=-1),
        "Requests may fail if a node stops. S3 requests would already fail. "
        "Data survives the loss of 1 node.",
    ),
    (
        _figures(0, 0, shared_disks=[["n1", "n2", "n3"]], separately=_figures(2, 1)),
        f"{_ONE_MAY_STOP} n1, n2 and n3 share a disk. If it fails, data may be lost.",
    ),
    (
        _figures(1, 0, shared_disks=[*_PAIR, ["n3", "n4"]], separately=_figures(2, 1)),
        f"{_ONE_MAY_STOP} n1 and n2 share a disk. n3 and n4 share a disk. "
        "If one of these disks fails, requests may fail.",
    ),
    (
        _figures(1, 1, shared_disks=_PAIR, separately=_figures(2, 1)),
        f"{_ONE_MAY_STOP} n1 and n2 share a disk. If it fails, the other nodes serve all files.",
    ),
    (  # From release 0.11.0.
        _figures(0, 0, shared_disks=_PAIR),
        f"{_NONE_MAY_STOP} n1 and n2 share a disk. If it fails, data may be lost.",
    ),
]
