"""Reads the rows that earlier releases have written, so that the store sees only today's shape.

- `format_rows`: the format row without a number, downgrade barriers, and rows without checksums
- `store_age`: what the rows of `meta` reveal about the releases that have used a store
- `sentinel_rows`: detects that a key index has changed without its stored trees

Some old shapes need no rule of their own, because the code that handles corruption repairs them:

- Releases before 0.7.0 do not maintain the bucket index. They raise the incarnation without
  renewing the index's header, so `buckets.index.is_valid` fails, and the index is rebuilt.
- Early releases maintain only the total size, so `records.recount.needs_recount` finds a mismatch.
- A long record row without a summary is decoded whole, and the scrub adds the summary.
- A chunk file without block checksums is verified whole, and then gets them.

docs/internals/old-formats.md has the table of all such formats.
"""
