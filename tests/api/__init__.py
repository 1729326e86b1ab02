"""Tests of the declarations of routes."""
