"""Erasure codes: large files that have cooled down lie in k+m fragments instead of n full copies.

Writes make full copies as in any bucket. Whoever has too much, an owner its copy or a member a
fragment that is not its own, asks all holders for their fragments and then frees it.
docs/internals/features/codes.md has the rules.

It plugs in with a `CommitHook`, four `Task`s, peer messages, routes, and the seams `CodedFiles`,
`ChunkRebuilder`, `FragmentSource` and `KeptData`. The kernel has the format of fragments
(`dynamo.kernel.model.formats.fragments`).

    service     builds the parts
    api         the routes; `status` gathers what they show
    forecasts   what codes mean for the room, and for changes of the ring and of disks
    printing    the options and tables of the command
    plans       the code and the holders of each bucket, as this node knows them now
    asking      asks holders for their fragments; `holding` answers, and `building` makes them
    capacity    decides whether a conversion fits; `turns` converts files on nearly full disks
    usage       measures the disk space of fragments
    reading     gets chunks from fragments; `finding` tells where they are; `downloads` is the seam
    stripes     makes a fragment's chunks, and computes those of other members
    parity      computes chunks with vector instructions
    coding      the task that frees full copies
    rebuilding  the task that has lost fragments made again
    moving      the task that looks after this member's fragments, and frees those of others
    freeing     the task that frees the fragments of replaced and deleted files
    walking     what the first three tasks share
    rules/      the setting, placement, parity, cuts, problems, forecasts and words, without I/O
"""
