#!/usr/bin/env python3
"""Times the most used commands and routes on two clusters in turns, and prints how their cost grows.

    cargo build --release && benches/commands.py target/release/platformd [--apps 1000 10000] [--only WORD] [--hold]

A cluster of N apps has a port for each, N keys, and a tenth as many jobs, secrets and running processes. Its apps are stopped at
first, and pending at the end. Commands on "shop" are about a project of five services with 100 secret variables. The figures are
the CPU time of the command, the master, the agent and its proxy together, as medians. Needs Linux, and `ulimit -Hn` above 2 N for each core.
"""

import argparse
import base64
import json
import os
import resource
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

ROUNDS = 3
IDLE_SECONDS = 10
LOG_BYTES_PER_APP = 10_000
LOG_BYTES_PER_TASK = 10_000_000
# Tasks outlive their agent.
UNTIL_THE_END = f"exec tail -f -s 10 --pid {os.getpid()} /dev/null"
COMMANDS = [
    "deploy shop",
    "deploy shop --dry-run",
    "deploy shop --env-file changed.env",
    "rollback shop",
    "releases shop",
    "ps shop",
    "status shop",
    "wait shop",
    "events shop",
    "deploy app.json",
    "update one --env ROUND={round}",
    "scale one 0",
    "restart one",
    "ps one",
    "status one",
    "explain one",
    "logs logs --tail 10",
    "secret set new{round}",
    "kv put key {round}",
    "kv get key",
    "token create t{round} --role viewer",
    "grant /shop --host-path /mnt/shop{round}",
    "agents list",
    "GET /v2/apps/one",
    "PUT /v2/apps/one",
    "GET /v2/deployments",
    "GET /v1/health/service/one",
    # These are about the whole cluster.
    "ps",
    "status",
    "top",
    "top --teams",
    "wait many",
    "job list",
    "secret list",
    "logs logs --since 1h",
    "GET /v2/apps",
    "GET /v2/tasks",
    "GET /metrics",
]
WHILE_PENDING = ["GET /v2/queue", "PUT /v2/apps/one", "ps shop", "status"]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 600
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.2)
    raise SystemExit("error: the cluster is not ready after 10 minutes")


def cpu_seconds(pids: list[int]) -> float:
    # The number of the clock that clock_getcpuclockid(3) returns.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


class Cluster:
    def __init__(self, binary: str, apps: int, number: int, stack: ExitStack) -> None:
        self.binary, self.apps = binary, apps
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        api, cluster = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.url = f"http://{api}"
        (self.dir / "credentials").touch(0o600)
        (self.dir / "credentials").write_text("admin:password\n")
        self.authorization = "Basic " + base64.b64encode(b"admin:password").decode()
        self.env = {**os.environ, "PLATFORMD_URL": self.url, "XDG_CONFIG_HOME": str(self.dir)}
        master = f"master --http {api} --cluster {cluster} --http-credentials credentials --service-ports 10000-29999"
        agent = f"agent --masters {cluster} --http 127.0.0.1:0 --hostname localhost --runtime process --proxy 127.0.1.{number}"
        self.master = self.start(master, stack)
        self.agent = self.start(f"{agent} --resources cpus:1000;mem:100000", stack)
        wait_until(lambda: b'"ready"' in self.send("GET", "/v1/agents"))
        self.env["PLATFORMD_TOKEN"] = json.loads(self.send("POST", "/v1/tokens", {"name": "bench", "role": "admin"}))["token"]
        self.authorization = f"Bearer {self.env['PLATFORMD_TOKEN']}"
        self.fill()
        self.agent += map(int, subprocess.check_output(["pgrep", "-P", str(self.agent[0]), "-f", " proxy --socket"]).split())

    def start(self, arguments: str, stack: ExitStack) -> list[int]:
        command = [self.binary, *arguments.split(), "--dns=off", "--log=error", "--data-dir", arguments.split()[0]]
        process = stack.enter_context(subprocess.Popen(command, cwd=self.dir))
        stack.callback(process.terminate)
        return [process.pid]

    def send(self, method: str, path: str, body: object = None) -> bytes:
        headers = {"Authorization": self.authorization, "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(urllib.request.Request(self.url + path, data, headers, method=method)) as response:
            return bytes(response.read())

    def put_many(self, instances: int) -> None:
        app = {"cmd": "true", "instances": instances, "cpus": 5000, "portDefinitions": [{"port": 0}]}
        self.send("PUT", "/v2/groups/many?force=true", {"apps": [{**app, "id": f"a{at}"} for at in range(self.apps)]})

    def fill(self) -> None:
        tenth = self.apps // 10
        self.put_many(0)
        for at in range(tenth):
            self.send("POST", "/v1/jobs", {"id": f"job{at}", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}})
            self.send("PUT", f"/v1/secrets/many/s{at}", at)
            self.send("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": f"many/{at}/{it}", "Value": "eA=="}} for it in range(10)])
        small = {"cpus": 0.01, "mem": 32, "portDefinitions": []}
        self.send("PUT", "/v2/apps/running", {**small, "cmd": UNTIL_THE_END, "instances": tenth})
        writers = -(-self.apps * LOG_BYTES_PER_APP // LOG_BYTES_PER_TASK)
        lines = f"seq -f %099.0f {self.apps * LOG_BYTES_PER_APP // writers // 100}"
        self.send("PUT", "/v2/apps/logs", {**small, "cmd": f"{lines}; {UNTIL_THE_END}", "instances": writers})
        (self.dir / "app.json").write_text(json.dumps({"id": "one", "cmd": "true", "instances": 0}))
        (self.dir / "shop").mkdir()
        names = [f"PASSWORD_{at}" for at in range(100)]
        service = {"image": "shop.invalid/web:${TAG}", "scale": 0, "environment": {it: f"${{{it}}}" for it in names}}
        (self.dir / "shop/compose.yaml").write_text(json.dumps({"services": {f"s{at}": service for at in range(5)}}))
        for tag, file in enumerate(["shop/.env", "changed.env"]):
            (self.dir / file).write_text(f"TAG={tag}\n" + "".join(f"{it}=value-of-{it}\n" for it in names))
        for command in ["deploy app.json", "deploy shop", "wait running", "wait logs"]:
            self.run(command)

    def run(self, command: str) -> None:
        method, _, path = command.partition(" ")
        if method.isupper():
            self.send(method, path, {"labels": {"at": str(time.time())}} if method == "PUT" else None)
            return
        arguments = [self.binary, *command.split()]
        done = subprocess.run(
            arguments, cwd=self.dir, env=self.env, input=b"value", stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
        )
        # `status` also reports problems with its exit code.
        if done.returncode != 0 and done.stderr:
            raise SystemExit(f"error: {command}: {done.stderr.decode()}")

    def measure(self, command: str) -> float:
        def used() -> float:
            return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) + cpu_seconds(self.master) + cpu_seconds(self.agent)

        before = used()
        self.run(command)
        return (used() - before) * 1000


def print_row(name: str, small: float, large: float) -> None:
    print(f"| {name} | {small:.1f} | {large:.1f} | {large / small:.1f} |", flush=True)


def compare(clusters: list[Cluster], commands: list[str], state: str) -> None:
    time.sleep(IDLE_SECONDS)
    processes = [[it.master for it in clusters], [it.agent for it in clusters]]
    before = [[cpu_seconds(it) for it in row] for row in processes]
    time.sleep(IDLE_SECONDS)
    for name, row, starts in zip(["leader", "agent"], processes, before, strict=True):
        used = [(cpu_seconds(it) - start) * 1000 / IDLE_SECONDS for it, start in zip(row, starts, strict=True)]
        print_row(f"idle {name}, per second{state}", *used)
    # In a round, each command undoes or continues the one before it.
    rounds = [[[it.measure(line.format(round=at)) for it in clusters] for line in commands] for at in range(ROUNDS)]
    for at, command in enumerate(commands):
        medians = [statistics.median(it[at][which] for it in rounds) for which in range(2)]
        print_row(f"`{command.format(round='')}`{state}", *medians)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.realpath)
    parser.add_argument("--apps", nargs=2, type=int, default=[1_000, 10_000])
    parser.add_argument("--only", default="", help="run only the commands with this word")
    parser.add_argument("--hold", action="store_true", help="wait for Enter after each part, for a profiler")
    flags = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as stack:
        clusters = [Cluster(flags.binary, apps, number + 1, stack) for number, apps in enumerate(flags.apps)]
        print("| | {:,} apps, ms | {:,} apps, ms | Ratio |\n|---|---|---|---|".format(*flags.apps))
        for commands, state in [(COMMANDS, ""), (WHILE_PENDING, ", while pending")]:
            if state:
                for cluster in clusters:
                    cluster.put_many(1)
            compare(clusters, [it for it in commands if flags.only in it], state)
            if flags.hold:
                large = clusters[1]
                input(f"cd {large.dir}; export PLATFORMD_URL={large.url} PLATFORMD_TOKEN={large.env['PLATFORMD_TOKEN']}\n")


if __name__ == "__main__":
    main()
