"""The command `dynamo backup`. Nothing here imports Twisted.

backup       the verbs and their options
make, check, restore
             their work; `saving` has that of `make` for one bucket, `sending` that of `restore`
dropping     deletes old states, and the pieces that only they need
folder       the files of a backup; `pages` reads and writes the lists in them
link         requests to the cluster
progress     the bar, and the lines about single files
"""
