"""The share of a quota that a bucket uses. `console/static/quotas.js` has the same rules."""

WARNING_PERCENT = 90


def percent_used(used_bytes: int, max_bytes: int) -> int:
    """Return the share, rounded down so that 100 means full. A quota of 0 is always full."""
    return 100 * used_bytes // max_bytes if max_bytes else 100


def warning_bytes(max_bytes: int) -> int:
    """Return the smallest size at which a bucket is near its quota."""
    return -(-max_bytes * WARNING_PERCENT // 100)
