"""Only memory that is in use goes into huge pages, so that they take little more of it."""

from dynamo.runtime.process_limits import find_huge_page_candidates

MIB = 1 << 20


def mapping(start_mib: int, end_mib: int, used_mib: int, kind: str = "00000000 00:00 0 ") -> str:
    """Return an entry of `/proc/self/smaps`."""
    head = f"{start_mib * MIB:08x}-{end_mib * MIB:08x} rw-p {kind}"
    return f"{head}\nSize: {(end_mib - start_mib) * 1024} kB\nRss:     {used_mib * 1024} kB\n"


def test_huge_pages_lie_inside_the_mappings_that_are_mostly_in_use() -> None:
    smaps = [
        mapping(1, 7, 5, "00000000 00:00 0          [heap]"),
        mapping(8, 16, 1),  # The stack of a thread.
        mapping(16, 20, 4, "00000000 fe:00 77         /data/lock.mdb"),
        mapping(21, 23, 2),
        mapping(24, 26, 2),
    ]
    assert find_huge_page_candidates("".join(smaps)) == [2 * MIB, 4 * MIB, 24 * MIB]
