"""Checks of the console's JavaScript, with ESLint and with `tsc` on its JSDoc types.

Every script is checked unless `unchecked.txt` names it. `__main__` installs and runs the checkers,
and the other files configure them.
"""
