"""Tests of `dynamo.features.compaction`."""
