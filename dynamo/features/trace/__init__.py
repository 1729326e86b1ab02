"""Traces: the requests for buckets and files that run in the cluster, and where they spend their
time.

Each request keeps its times all along (`dynamo.runtime.timeline`). So a trace also explains a
request that began before it. Requests that have ended come through the server's seam `Audit`.

    messages   a traced request, and the question to a member
    tracer     the requests of one process
    api        `GET /v1/trace`
    command    `dynamo trace`
"""
