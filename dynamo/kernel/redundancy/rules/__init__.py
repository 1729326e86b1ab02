"""The rules for the redundancy of files (`shards`) and of partitions (`survey`)."""
