"""Generated mutations of the safety rules: `make mutations`.

*.toml     for each area, the modules, their tests, and the equivalent mutants
catalog    reads those files, and finds their stale entries
changes    the notation that names a mutant
generate   applies mutmut's operators to the functions of a module
runner     runs the tests against each mutant, in a forked process
"""
