"""Tells the addresses of this machine from those of others."""

import socket


def is_local_address(host: str) -> bool:
    """Return True if this machine can listen on `host`. Nothing is sent."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
