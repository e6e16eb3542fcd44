"""Runs a command in a terminal, types a line when the prompt appears, and exits with the command's code: terminal.py LINE COMMAND..."""

import os
import pty
import sys

pid, terminal = pty.fork()
if pid == 0:
    os.execvp(sys.argv[2], sys.argv[2:])
output, line = b"", sys.argv[1].encode() + b"\n"
while True:
    try:
        output += os.read(terminal, 4096)
    except OSError:
        break
    if line and (b"$ " in output or b"# " in output):
        os.write(terminal, line)
        line = b""
print(output.decode().replace("\r", ""))
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
