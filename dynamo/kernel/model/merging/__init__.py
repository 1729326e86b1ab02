"""The rules for merging two stores that were bootstrapped separately.

- `store_contents`: whether anybody has configured a store, and what collides.
- `store_meeting`: what happens when the two meet.
- `merge_veto`: the harm that a merge would do to the store that yields.
- `store_precedence`: which of two colliding stores stops serving.
- `table_merge`: the plan for their bucket tables.
- `merged_settings`, `merge_conflicts`: the settings of a bucket that both have.
"""
