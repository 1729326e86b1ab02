"""The entry point of a supervised process. Its argument is the supervisor's process id."""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

# Die with the supervisor, so that `kill -9` leaves no process holding ports or data. This must
# precede the imports, which take a second.
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
if sys.argv[1:2] != [str(os.getppid())]:
    sys.exit(
        "This is an internal worker process. Start the node with: twistd -n dynamo --conf FILE"
    )
# A terminal sends its signals to all processes of the host. The supervisor acts on them.
for signal_number in (signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(signal_number, signal.SIG_IGN)

from dynamo.process.real_node import exempting_from_gc  # noqa: E402

with exempting_from_gc():
    import dynamo.node  # noqa: F401
    from dynamo.process.member import run

run()
