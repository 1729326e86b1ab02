"""The data model: buckets, names, records, versions and clocks. Nothing here does I/O."""
