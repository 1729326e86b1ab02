"""One verdict for the whole cluster, which any node gathers from the others on demand."""
