"""A deterministic simulator: a whole cluster in one process, with virtual time, network and disks.

Nodes run the production code with an injected reactor, clock, disk and random generator, so a seed
replays exactly. Run `python -m sim --seeds 100`, or `--seed 7 --trace` to see every event.

    run      generates and executes the plan for a seed; start here
    combined runs in which all faults, commands and features meet
    world    simulated machines, network, disks and clocks
    clients  workload generation and execution
    faults   fault injection
    oracle   invariant checks
    shrink   minimizes a failing plan
    shell    an interactive cluster

`identity`, `rebuild` and `undelete` run presets. `diagnosis` and `mirrors` are separate
simulations.
"""
