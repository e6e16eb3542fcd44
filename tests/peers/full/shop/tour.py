"""Runs the `console` blocks of a page in one shell, and compares the output: tour.py PAGE [COMMAND=SCRIPT].

`...` stands for any text, and alone for any lines. A command that only reads is repeated until its output matches, because
the shop is eventually consistent. SCRIPT runs before COMMAND, and must succeed.
So must each command, and each part of a pipeline.
"""

import re
import subprocess
import sys
import time
from pathlib import Path

ONLY_READS = re.compile(r"(curl (?!.*( -d | -X ))|platformd events )")
END = "end of the command: "


def matches(expected: list[str], output: str) -> bool:
    lines = ("(.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n" for line in expected)
    return re.fullmatch("".join(lines), output if output.endswith("\n") or not output else output + "\n") is not None


def main() -> None:
    text = "".join(re.findall(r"```console\n(.*?)```", Path(sys.argv[1]).read_text(), re.DOTALL))
    steps = [step.splitlines() for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]]
    hooks = dict(hook.split("=", 1) for hook in sys.argv[2:])
    assert steps and set(hooks) <= {step[0] for step in steps}, "the page lacks commands"
    shell = subprocess.Popen(
        ["bash", "-o", "pipefail"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )

    def run(command: str) -> tuple[str, int]:
        assert shell.stdin and shell.stdout
        print(f"{{ {command}\n}} </dev/null; echo {END}$?", file=shell.stdin, flush=True)
        output = ""
        for line in shell.stdout:
            start, end, status = line.partition(END)
            output += start
            if end:
                return output, int(status)
        sys.exit(f"error: the shell has ended: {output}")

    for command, *expected in steps:
        if command in hooks:
            subprocess.run(hooks[command], shell=True, check=True)
        print(f"$ {command}", flush=True)
        deadline = time.monotonic() + (120 if ONLY_READS.match(command) else 0)
        output, status = run(command)
        while not (status == 0 and matches(expected, output)) and time.monotonic() < deadline:
            time.sleep(0.5)
            output, status = run(command)
        print(*output.splitlines()[-6:], sep="\n", end="\n" if output else "", flush=True)
        if status != 0 or not matches(expected, output):
            found = f"`{command}` has the exit code {status}, and the output:\n{output}"
            sys.exit(f"error: {found}\nbut the page has\n" + "\n".join(expected))


main()
