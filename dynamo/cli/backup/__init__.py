"""The parts of `dynamo backup`, which owns the backup directory. See `dynamo.features.backup` too.

make, restore   these two subcommands
arguments       the directory and the passphrase, which all subcommands take
status_line     the age of the last backup, in `dynamo status`
engine/         creates, restores, checks and prunes snapshots
permissions/    keeps revoked access from being restored
rules/          the directory's formats, encryption and retention
"""
