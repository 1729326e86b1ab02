"""The program that the Helm chart runs before and after an upgrade. It replaces pod after pod.

Kubernetes alone would stop the next pod while another node is down, or still gets the writes that
it has missed. docs/internals/decisions has the reasons.
"""
