"""The options and the output of `dynamo backup`. `dynamo.features.backup.engine` does the work.

backup          the command group, with `ls`, `check` and `prune`
make, restore   these two subcommands
arguments       the directory and the passphrase, which all subcommands take
"""
