"""Tests of web sites."""
