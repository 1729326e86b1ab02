"""The gate that all moved data passes before this member drops its copy, or leaves with it.

A task chooses the records. Every check is here (docs/internals/erasing.md).

- `owners`: says who must have a record.
- `verification`: delivers a record, and has the owners verify it, its chunks and its fragments.
- `bulk_verification`: verifies a page of records in few requests.
- `gate`: checks the owners, the layout and the hold for snapshots, and issues the receipts.
"""
