"""Runs in which an operator changes a failing cluster: `python -m dynamo.sim --operator`.

plan      draws the cluster, its buckets, and the sequence of faults and commands
cluster   the machines, and the supervisor that starts and retires their processes
folders   the disk list and the mount points of a host, for `POST /v1/disks`
files     the client, and the files that it has stored
steps     injects the faults and sends the commands
truth     the redundancy that the drives really provide
checks    compares that with what was stored and with what is reported (I26, I27)
remedies  follows the cluster's advice until every change has ended (I28)
run       leads one run
"""
