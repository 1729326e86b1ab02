"""Tests of nodes with several disks."""
