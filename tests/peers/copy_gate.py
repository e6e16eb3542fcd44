"""Stops an agent in its local copy of a volume: copy_gate.py first-copy|paused-copy DIRECTORY HELD_FILE.

Whoever opens a file with a lease waits for its holder, by default for up to 45 s.
"""

import fcntl
import os
import signal
import sys
from pathlib import Path

step, directory, held = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
data_dir = directory.parents[2]


def replace_gate():
    descriptor = os.open(data_dir / "gate", os.O_RDWR | os.O_CREAT)
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    (data_dir / "gate").rename(directory / "gate")
    return descriptor


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
gate = replace_gate()
signal.sigwait([signal.SIGIO])
while step == "paused-copy" and not any(data_dir.glob("backup-pauses/*")):
    # The next pass finds a new file, and opens it.
    passed, gate = gate, replace_gate()
    os.close(passed)
    signal.sigwait([signal.SIGIO])
held.write_text(str(os.getpid()))
signal.pause()
