"""The parts that benchmarks and soak tests share: real nodes, clients, and how to compare costs."""
