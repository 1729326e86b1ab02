"""The combined simulation, in which faults, features and operator commands meet.

plan         draws the features, the cluster and its buckets
episodes     draws the steps: faults and commands
clock_corrections adds clocks that are wrong by a day
compactions  adds unused space in the databases, and faults during their compaction
pauses       adds pauses of hosts, each with `transfers`
sizes        shrinks batches, pages and journals
cluster      the machines and their process supervisor
folders      simulated disk lists and mount points, for `POST /v1/disks`
ledger       the writes and settings that the cluster has acknowledged
client       the requests for files
faults       injects faults of processes, links and disks
directories  restores, unmounts, copies and moves data directories
commands     sends the operator's commands
mistakes     deletes too much, renews disks, and relies on a restore
overwrites   checks the order and the date of new versions (I34)
moves        moves and copies files beside writers, failed uploads and restored backups
transfers    copies, completes and reads files around a pause, and deletes their sources
bulk_deletes deletes lists of files, and resends them after a later write
truth        reads from the drives which files can be recovered
journal_gaps notes which deletes a purge journal has given up
durability   notices each loss when it happens, and decides if a fault has caused it (I26, I27)
founding     checks that no store is founded beside a seed that may have one (I36)
known_losses checks that a loss to emptied disks is reported, and no other (I37)
collisions   checks which stores stay apart, and takes a way out (I35)
advice       what the cluster tells its operator
loss_reports decides which reports of damage concern only excused writes (I15)
remedies     follows the cluster's advice (I28)
final_check  compares what the API serves and the drives store with the ledger
access_check sends the requests that the settings forbid (I32)
probes       requests that show whether a bucket is available
tolerance_check injects the failures that the status tolerates (I33)
overlaps     records which faults and features have met
run          executes one run
"""
