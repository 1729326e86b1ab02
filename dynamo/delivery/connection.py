"""The former place of `TargetAnswer`."""

from dynamo.delivery.exchange import TargetAnswer

__all__ = ["TargetAnswer"]
