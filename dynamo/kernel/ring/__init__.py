"""Consistent hashing: partitions, their owners, and the preference list of a key. No I/O.

ring              maps keys to partitions, and partitions to members; start here
placement         chooses each partition's owners, using `rendezvous` and `capacity`
fragment_ranks    balances the further positions that erasure coding uses
disk_shares       divides a host's partitions among its disks
preference_list   selects the nodes for a request, given which are healthy
recovery          tracks anti-entropy and recovery progress per partition
source_evidence   tells whether a recovery had an intact source for each partition
layout/           ring changes, and consensus on them
"""
