"""The runner of all work that no client waits for, and the share of time that it gets.

Features plug in with a `task.Task`, and with `moved_state.MovedState`. The kernel's own tasks are
in `dynamo.kernel.repair` and `dynamo.kernel.rebalance`.
"""
