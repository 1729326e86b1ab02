"""This node as a replica: its answers to the requests of coordinators and of other owners.

local                  reads, merges and chunks; the table of all handlers
scanning               the records of a bucket in order, and the jumps over folders
read_dependencies      when this node's answer counts only together with those of others
tree_responder         the comparison of Merkle trees
tombstone_responder    the agreement that a tombstone can go
fan_out                sends a request to several members, and gathers the replies
transfer               brings records and chunks to a replica that lacks them
"""
