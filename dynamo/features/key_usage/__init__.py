"""When each access key was last used, to the hour.

Each member records the keys that it authenticates, and since when its record is complete. Listing
the keys asks all members. `dynamo.features.access` calls both parts.

    rules      a member's record, and what the records of all members prove
    recorder   keeps this member's record, and detects gaps in it
    messages   the peer request for a record
    survey     collects the records
"""
