"""The Helm hooks that perform a rolling upgrade, one pod at a time.

Kubernetes alone would stop the next pod while another node is down or still receiving hints. See
docs/internals/decisions.
"""
