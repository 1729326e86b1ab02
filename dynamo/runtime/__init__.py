"""General server utilities: worker threads, memory budgets, timers, stall detection, file I/O."""
