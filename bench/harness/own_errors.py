"""Tells a load generator's own errors from the failures of the servers that it measures."""

import errno
import resource

_SHORTAGES = {
    errno.EMFILE: "too many open files",
    errno.ENFILE: "too many open files",
    errno.EADDRNOTAVAIL: "no free port",
    errno.EADDRINUSE: "no free port",
    errno.ENOBUFS: "no memory for sockets",
    errno.ENOMEM: "no memory for sockets",
}


def name_own_error(error: OSError) -> str | None:
    """Return what the client lacks, or None if the server may have caused the error."""
    return _SHORTAGES.get(error.errno or 0)


def raise_file_limit() -> None:
    """Let this process and its future children open as many files as the hard limit allows."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
