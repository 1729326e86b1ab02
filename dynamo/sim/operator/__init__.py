"""Simulates operator commands on a failing cluster: `python -m dynamo.sim --operator`.

plan      generates the cluster, its buckets, and a sequence of faults and commands
cluster   the machines and their process supervisor
folders   simulated disk lists and mount points, for `POST /v1/disks`
files     the client and the files it has stored
steps     injects the faults and sends the commands
truth     computes the actual redundancy from the drives
checks    compares that with acknowledged writes and reported redundancy (I26, I27)
remedies  follows the cluster's advice until every change completes (I28)
run       executes one run
"""
