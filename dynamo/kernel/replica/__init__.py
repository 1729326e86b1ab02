"""This node as a replica: its answers to the requests of coordinators and of other owners.

local                  reads, merges, scans and chunks; the table of all handlers
read_dependencies      when this node's answer counts only together with those of others
tree_responder         the comparison of Merkle trees
tombstone_responder    the agreement that a tombstone can go
transfer               brings records and chunks to a replica that lacks them
"""
