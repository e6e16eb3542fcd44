"""Takes each project of the tables through the same steps under Compose and under platformd, and compares what happened.

The steps: `deploy` with V=1 in .env, `edit` with V=2, `crash` of the service app, `restart` of the project, and `again`, a deployment
without a change. The facts of a step come from the engines, never from the two tools:

    STEP command          ok or fails
    STEP SERVICE starts   how many containers started
    STEP SERVICE exits    the exit codes of those that ended
    STEP SERVICE running  how many run afterwards
    STEP SERVICE overlap  whether more ran in between than before and afterwards
    STEP SERVICE process  user, directory, command line, and the variables that start with T_
    STEP SERVICE weight   its share of a busy CPU
    STEP app sees         the output of the project's `look`

The keys of a project:

    services  the services of its file. `*box` stands for the image box, `restart: unless-stopped` and a variable with V
    top       the rest of the file
    files     a script that prepares its directory; `change` is one that runs before the edit
    look      a script that runs in each container of app. It must succeed under Compose
    flags     more flags for both tools; `our_flags` are for platformd alone
    overlap   the services whose successors may start first here, at the edit and the restart; by default app
    differs   each other difference: `at` matches the names of facts, and `here` their values under platformd. The reason is
              a `warning` that deploy prints with a line of the file, or an entry of the `guide` under "Differences from Compose"

A difference without such a reason fails the test, and so does an entry of `differs` that does not occur.
"""

import argparse
import http.client
import json
import re
import socket
import subprocess
import sys
import textwrap
import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

STEPS = ["deploy", "edit", "crash", "restart", "again"]
KEYS = {"services", "top", "files", "change", "look", "flags", "our_flags", "overlap", "differs"}
BOX = 'x-box: &box {image: box, restart: unless-stopped, environment: {T_V: "$V"}}\n'
PROCESS = r"""id; readlink /proc/1/cwd; tr '\0' '|' </proc/1/cmdline; echo; tr '\0' '\n' </proc/1/environ | grep ^T_ | sort"""
WEIGHT = "cat /sys/fs/cgroup/cpu/cpu.shares 2>/dev/null || cat /sys/fs/cgroup/cpu.weight"
OVERLAP = "Upgrades overlap"
INTENDED = Path("docs/guides/compose.md").read_text().split("\n## Differences from Compose\n")[1].split("\n## ")[0]
# A start that should not happen can only be seen by waiting. This is longer than the first delays of both tools.
QUIET_SECONDS = 4
SETTLE_SECONDS_MAX = 120
COMMAND_SECONDS_MAX = 300


class Machine:
    """Runs commands, and records the starts and ends of the engine's containers."""

    def __init__(self, root, holder):
        self.root, self.holder, self.events = root, holder, []
        stream = self.request("GET", '/events?filters={"type":["container"],"event":["start","die"]}', timeout=None)
        threading.Thread(target=self.record, args=[stream], daemon=True).start()

    def request(self, method, path, body=None, timeout=COMMAND_SECONDS_MAX):
        connection = http.client.HTTPConnection("docker")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(timeout)
        connection.sock.connect(str(self.root / "run/docker.sock"))
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json", "Connection": "close"})
        return connection.getresponse()

    def record(self, stream):
        for line in stream:
            actor = json.loads(line)["Actor"]
            labels = actor["Attributes"]
            if "platformd.app" in labels:
                _, project, service = labels["platformd.app"].split("/")
            elif "com.docker.compose.container-number" in labels:
                project, service = labels["com.docker.compose.project"], labels["com.docker.compose.service"]
            else:
                continue
            self.events.append((project, service.replace("_", "-"), actor["ID"], labels.get("exitCode")))

    def run_in(self, container, script):
        body = {"Cmd": ["sh", "-c", f"exec 2>&1; {script}"], "AttachStdout": True}
        created = json.load(self.request("POST", f"/containers/{container}/exec", body))
        if "Id" not in created:
            return f"FAILED: {created}"
        frames, output = self.request("POST", f"/exec/{created['Id']}/start", {"Detach": False}), b""
        while header := frames.read(8):
            output += frames.read(int.from_bytes(header[4:]))
        return "; ".join(line.strip() for line in output.decode(errors="replace").splitlines())

    def run(self, directory, script):
        enter = ["nsenter", "--target", self.holder, "--net", "--mount", "--uts"]
        command = [*enter, "env", "--chdir", directory, "timeout", str(COMMAND_SECONDS_MAX), "bash", "-ec", f"exec 2>&1; {script}"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)


class Side:
    """One project under one tool."""

    def __init__(self, machine, name, project, **commands):
        self.machine, self.name, self.project, self.commands = machine, name, project, commands
        self.directory = machine.root / "projects" / name
        self.directory.mkdir(parents=True)
        self.output, self.outcome, self.counted, self.views = "", "ok", 0, {}
        services = textwrap.indent(project["services"], "  ")
        (self.directory / "compose.yaml").write_text(f"{BOX}services:\n{services}\n{project.get('top', '')}\n")

    def events(self):
        return [event[1:] for event in self.machine.events if event[0] == self.name]

    def is_busy(self, step):
        filters = f'{{"status":["restarting"],"label":["com.docker.compose.project={self.name}"]}}'
        is_crash_pending = step == "crash" and len(self.events()) == self.counted
        return is_crash_pending or json.load(self.machine.request("GET", f"/containers/json?all=1&filters={filters}"))

    def view(self, container, look, step, events):
        """A command in a container costs much, so one without a `look` runs once for each container."""
        key = (container, look and (step, len(events)))
        if key not in self.views:
            script = f"{PROCESS}; echo ---; {WEIGHT}; echo ---; (set -e; {look}\n); [ $? = 0 ] || echo FAILED"
            self.views[key] = self.machine.run_in(container, script).split("; ---")
        return self.views[key]

    def act(self, step):
        self.outcome = "ok"
        if step == "crash":
            for container in running(self.events(), "app")[:1]:
                self.machine.run_in(container, "kill -USR1 1")
            return
        if step in ("deploy", "edit"):
            version, key = (1, "files") if step == "deploy" else (2, "change")
            prepared = self.machine.run(self.directory, f"echo V={version} >>.env\n{self.project.get(key, '')}")
            assert prepared.returncode == 0, f"{self.name}: {prepared.stdout}"
        result = self.machine.run(self.directory, self.commands.get(step, self.commands["deploy"]))
        self.output += f"[{step}]\n{result.stdout}"
        self.outcome = {0: "ok", 124: "hangs"}.get(result.returncode, "fails")

    def facts(self, step, events, services):
        facts = {"command": self.outcome}
        for service in services:
            codes = [code for name, _, code in events[self.counted :] if name == service]
            counts = [len(running(events[:end], service)) for end in range(self.counted, len(events) + 1)]
            facts[f"{service} starts"] = str(codes.count(None))
            facts[f"{service} exits"] = " ".join(sorted(filter(None, codes)))
            facts[f"{service} running"] = str(counts[-1])
            facts[f"{service} overlap"] = "yes" if max(counts) > max(counts[0], counts[-1], 1) else "no"
            look = self.project.get("look", "") if service == "app" else ""
            views = [self.view(it, look, step, events) for it in running(events, service)]
            for name, values in zip(["process", "weight", "sees"], zip(*views)):
                facts[f"{service} {name}"] = " & ".join(sorted({value.removeprefix("; ") for value in values}))
        return {f"{step} {name}": value for name, value in facts.items()}


def running(events, service):
    last_codes = {container: code for name, container, code in events if name == service}
    return [container for container, code in last_codes.items() if code is None]


def find_entry(entries, fact):
    return next((it for it in entries if re.fullmatch(it["at"], fact)), None)


def is_expected(entries, fact, there, here):
    entry = find_entry(entries, fact)
    return re.fullmatch(entry["here"], here) if entry else there == here


def observe(sides, step, entries):
    """Returns the facts of both sides once nothing happens and they are as expected, or when the time is up."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while True:
        before = [side.events() for side in sides]
        time.sleep(QUIET_SECONDS)
        is_busy = any(side.is_busy(step) for side in sides)
        events, is_late = [side.events() for side in sides], time.monotonic() > deadline
        if (is_busy or events != before) and not is_late:
            continue
        services = sorted({event[0] for own in events for event in own})
        theirs, ours = (side.facts(step, own, services) for side, own in zip(sides, events))
        # A service that runs on one side only differs in `running`.
        facts = [(fact, value, ours[fact]) for fact, value in theirs.items() if fact in ours]
        if is_late or all(is_expected(entries, *it) for it in facts):
            for side, own in zip(sides, events):
                side.counted = len(own)
            return facts


def has_reason(entry, output):
    if "guide" in entry:
        return f"* **{entry['guide']}" in INTENDED
    return re.search(rf"^Warning: \S*\.yaml:\d+: .*{re.escape(entry['warning'])}", output, re.MULTILINE)


def compare(machines, name, project, is_verbose):
    assert project.keys() <= KEYS, f"{name} has unknown keys"
    flags = project.get("flags", "")
    compose = f"docker-compose {flags}"
    theirs = Side(machines[0], name, project, deploy=f"{compose} up -d --build", restart=f"{compose} restart", end=f"{compose} down")
    ours = Side(machines[1], name, project, deploy=f"platformd deploy . --name {name} {flags} {project.get('our_flags', '')}",
                restart=f"platformd restart {name}", end=f"platformd delete --yes --purge {name}")
    overlaps = [{"at": f"(edit|restart) {it} overlap", "here": "yes|no", "guide": OVERLAP} for it in project.get("overlap", ["app"])]
    sides, entries, facts = [theirs, ours], project.get("differs", []) + overlaps, []
    for step in STEPS:
        for side in sides:
            side.act(step)
        facts += observe(sides, step, entries)
    for side in sides:
        side.act("end")

    errors, used = [f"{side.commands['end']} {side.outcome}" for side in sides if side.outcome != "ok"], []
    if not running(theirs.events()[: theirs.counted], "app"):
        errors.append("app does not run under Compose in the end")
    for fact, there, here in facts:
        if "FAILED" in there:
            errors.append(f"{fact} fails under Compose: {there}")
        elif not is_expected(entries, fact, there, here):
            errors.append(f"{fact}: {there!r} under Compose, {here!r} here")
        elif there != here:
            used.append(find_entry(entries, fact))
    errors += [f"no such difference: {it}" for it in entries if it not in used]
    errors += [f"the reason is missing: {it}" for it in entries if it in used and not has_reason(it, ours.output)]
    lines = [f"{'FAILED' if errors else 'ok'}: {name} ({len(facts)} facts, {len(used)} differ with a reason)", *errors]
    if is_verbose:
        lines += [f"= {fact}: {there}" if there == here else f"~ {fact}: {there} -> {here}" for fact, there, here in facts]
        lines += [f"compose> {line}" for line in theirs.output.splitlines()]
    if errors or is_verbose:
        lines += [f"platformd> {line}" for line in ours.output.splitlines()]
    print("\n    ".join(lines), flush=True)
    return not errors


def main():
    projects = tomllib.loads("".join(file.read_text() for file in sorted(Path(__file__).parent.glob("*.toml"))))
    parser = argparse.ArgumentParser()
    parser.add_argument("--dir", type=Path, required=True)
    parser.add_argument("--holders", nargs=2, required=True)
    parser.add_argument("--jobs", type=int, default=6)
    parser.add_argument("--verbose", action="store_true")
    parser.add_argument("names", nargs="*", default=list(projects))
    options = parser.parse_args()
    if unknown := set(options.names) - projects.keys():
        parser.error(f"no project {', '.join(unknown)}; the tables have {', '.join(projects)}")
    machines = [Machine(options.dir / f"machine-{number}", holder) for number, holder in enumerate(options.holders, 1)]
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: compare(machines, name, projects[name], options.verbose), options.names))
    print(f"{sum(results)} of {len(results)} projects passed")
    sys.exit(not all(results))


main()
