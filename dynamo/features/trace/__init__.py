"""Live request tracing with a latency breakdown.

Every request records its timings (`dynamo.runtime.timeline`), so a trace also covers requests that
started before it. Completed requests arrive through the `Audit` extension point.

    messages   the trace record and the peer request
    tracer     collects the requests of one process
    api        `GET /v1/trace`
"""
