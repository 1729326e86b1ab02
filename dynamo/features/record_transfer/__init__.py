"""Moves records between a command and the cluster, with their timestamps, ids and stored bytes.

Backups and migrations share it. Nodes keep no session state, so any node can answer a retry.

    routes           what the routes of both features have in common
    export, ingest   read and write records and their content; `content_comparison` checks the
                     repair of a locked version
    rules/           the formats of records and requests, and the order of versions
"""
