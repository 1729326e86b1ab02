"""The metrics of all processes of a host, as one page in Prometheus' text format.

Each sample gets the label `process`. The numbers are not added up, because Prometheus could not
tell then that one process has started again and counts from zero.
"""

from __future__ import annotations

from collections.abc import Mapping

from dynamo.kernel.hosts import index_of

OF_CLUSTER = b"dynamo_bucket_"
"""The beginning of the metrics that count the whole cluster. One process tells them."""


def join_pages(pages: Mapping[str, bytes], me: str) -> bytes:
    """Return one page with the pages of these members. `me` has just counted the cluster."""
    families: dict[bytes, list[bytes]] = {}
    for member, page in pages.items():
        label = b'process="%d"' % (index_of(member) + 1)
        # A line break in the value of a label is escaped, so this only splits between metrics.
        for family in (b"\n" + page.rstrip(b"\n")).split(b"\n# HELP ")[1:]:
            about, kind, *samples = family.split(b"\n")
            lines = families.setdefault(about.partition(b" ")[0], [b"# HELP " + about, kind])
            if not about.startswith(OF_CLUSTER):
                lines += (_add_label(sample, label) for sample in samples)
            elif member == me:
                lines += samples
    return b"".join(b"\n".join(lines) + b"\n" for lines in families.values())


def _add_label(sample: bytes, label: bytes) -> bytes:
    name, _, value = sample.rpartition(b" ")
    if name.endswith(b"}"):
        return b"%b,%b} %b" % (name[:-1], label, value)
    return b"%b{%b} %b" % (name, label, value)
