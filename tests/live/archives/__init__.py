"""The data directories and backups that each release has written, for tests without its code.

    __main__    the command that runs a release, and writes its archive
    contents    what the release is asked to store
    deployment  the nodes that write or open an archive
    packing     the archive and its manifest
    responses   the responses that later releases must repeat
    states      small clusters that were stopped in a rare state, such as a ring change

The archives are in `files`, and are opened by `tests/live/test_upgrade_archives.py` and
`tests/live/test_upgrade_states.py`.
"""
