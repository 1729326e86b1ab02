"""Tools for any server on a reactor: threads, a budget of memory, and checks for stalls."""
