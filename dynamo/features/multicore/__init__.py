"""Multi-process hosts: a supervisor, and one worker process per ring member.

    supervisor, child      start, monitor and restart the workers
    roster                 decides which workers should run
    member                 the worker side of supervision (`dynamo.process.member`)
    supervisor_messages    commands and reports between both sides
    supervisor_codec       their versioned encoding
    supervisor_link        the worker's end of the pipes
    log_relay              merges the workers' logs
    ports, directories     the workers' sockets and data directories
    directory_marker       detects a missing data directory in a single-host cluster
    forwarding/            forwards a request to the process that owns its file
    processes, messages    sends admin requests to all processes
    host_problems          merges the processes' health problems

It implements `HostProcesses` and `HostProblemProvider` for `dynamo.ops`. Worker settings come from
`dynamo.config.member_settings`. See docs/internals/features/multicore.md.
"""
