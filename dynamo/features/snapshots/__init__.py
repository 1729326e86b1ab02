"""The hold under which an operator takes snapshots of all nodes.

The tasks that free data obey it through `dynamo.kernel.background.snapshot_hold`.

    service          starts and ends the hold, has the members confirm it, and reports it
    api              `/v1/snapshot/hold`
"""
