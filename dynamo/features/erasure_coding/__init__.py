"""Erasure coding: large files are converted from N replicas to k+m fragments in the background.

Writes are replicated as in any bucket. A member frees a replica, or a misplaced fragment, only
after all holders have confirmed their fragments (docs/internals/features/erasure-coding.md).

The feature plugs in through a `CommitHook`, four `Task`s, peer messages, routes, and the extension
points `ErasureCodedReader`, `ChunkRebuilder`, `FragmentSource` and `DrainParticipant`. The kernel
defines the format of fragments (`dynamo.kernel.model.formats.fragments`).

    service                assembles the feature
    api, status, totals    the routes, and the data that they report
    plans                  the current scheme and holders of each bucket
    forecasts, usage       predicted and measured disk space
    holder, holder_client  the two sides of the request to store a fragment
    fragment_builder       builds this member's fragments from `stripes` and `parity`
    kept_chunks            finds the fragments whose rows were lost with a separate database
    reader                 reads chunks for `downloads`; `chunk_lookup` locates them
    conversion             the task that frees replicas; `capacity` decides whether it fits
    handover               asks the holders on behalf of the kernel's gate, as does `fragment_check`
    low_space_conversion   converts files one by one on nearly full disks
    repair                 the task that rebuilds lost fragments
    rebalance              the task that checks local fragments, and hands over misplaced ones
    garbage_collection     the task that frees the fragments of replaced and deleted files
    evidence               stores and collects the proof of those deletes
    orphans                fragments without such proof; `orphans_api` frees them
    set_aside_fragments    reports the fragments that set-aside files no longer need
    scanner                the base of the first three tasks, with its `work_queue`
    store_epochs           detects members that may have lost fragments
    checkpoint             carries the tasks' state across a clean restart
    old_formats            migrates the evidence for fragments without dots
    rules/                 schemes, placement, parity, forecasts and problems, without I/O
"""
