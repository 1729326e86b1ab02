"""A host with several processes: a supervisor, and one process for each member of the ring.

    supervisor.py, child.py   start the processes and keep them running
    roster.py                 says which processes there are
    member.py                 obeys the supervisor in each process (`dynamo.process.member`)
    supervisor_messages.py    what the two sides say to each other
    log_relay.py              the log of all processes
    ports.py, directories.py, other_parts.py   the ports and data directories of the processes
    forwarding/               hands a request to the process that owns its file
    processes.py, messages.py   questions and orders of operators to all processes
    host_problems.py          the problems of all processes, as one list

It plugs into `dynamo.ops` as `HostProcesses` and `KnownProblems`. `dynamo.config.member_settings`
makes the settings of each process. docs/internals/features/multicore.md explains the design.
"""
