"""The keys of the cluster under which access, encryption and mirrors store their secrets.

`sealing_keys` makes and finds them, as entries of the table of buckets. `rules` has the ciphers.
"""
