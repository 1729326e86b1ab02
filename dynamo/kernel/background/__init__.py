"""Scheduling and throttling of background work.

Features plug in through `task.Task` and `moved_state.MovedState`. The kernel's own tasks are in
`dynamo.kernel.repair` and `dynamo.kernel.rebalance`.
"""
