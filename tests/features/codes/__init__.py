"""Tests of erasure codes."""
