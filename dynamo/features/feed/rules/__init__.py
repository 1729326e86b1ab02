"""The rules of the feed of changes. docs/internals/feed.md explains them."""
