"""Determines the oldest release that can run the cluster, for `dynamo doctor`.

    messages   an obstacle to a rollback, and the peer request for them
    service    finds the obstacles on one member
    api        `GET /v1/rollback`, which asks all members

Report anything that the previous release would refuse or misread in `service`.
"""
