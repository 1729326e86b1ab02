"""Programs that get Ctrl-C while they still start."""

_HEAD = """
import signal, sys

class Interrupt:
    def find_spec(self, name, path, target=None):
        if name == {module!r}:
            signal.raise_signal(signal.SIGINT)

sys.meta_path.insert(0, Interrupt())
"""


def interrupted_at(module: str, program: str) -> str:
    """Return the program with an addition: it gets SIGINT when it imports `module`."""
    return _HEAD.format(module=module) + program
