"""The rules of the feed of changes. docs/internals/features/feed.md explains them."""
