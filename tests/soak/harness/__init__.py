"""The parts that soak tests share: clients that check their answers, and ways to cause faults."""
