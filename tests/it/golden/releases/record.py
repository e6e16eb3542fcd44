#!/usr/bin/env python3
"""Records a release, for the tests in `tests/it/releases`.

Usage: record.py COMMIT BINARY [EARLIER]

BINARY must be built from COMMIT. Runs a small cluster for some minutes, in namespaces with their own network, host name
and Docker engine, and writes to the directory COMMIT beside this script:

data.tar.xz     data directories of the master (a snapshot and a log) and of its agents, a backup, logins, the secrets and
                keys of this throwaway cluster, Compose projects, stored images, and the store with the backups of volumes
answers.json    what the release answers from this data while no agent is connected
interfaces.txt  commands, flags, variables, TOML keys, routes, fields and metrics, one per line

With EARLIER, upgrades the cluster of that recording instead, and writes the first two files to COMMIT-from-EARLIER.

When a release stores something new, extend the scenario. Never record a release again. The tests must pass at any date, so
store nothing that expires, or leave it out of the answers. Needs root, and the programs in PROGRAMS.
"""

import base64
import contextlib
import gzip
import hashlib
import http.client
import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
# A master writes a snapshot after this many log entries, and then deletes segments without any of the last KEPT_ENTRIES.
SNAPSHOT_ENTRIES = 50_000
KEPT_ENTRIES = 10_000
TIMEOUT_SECONDS = 180
METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"]
PROGRAMS = ["cc", "curl", "dockerd", "ip", "mount", "nft", "openssl", "restic", "unshare"]
# Where the temporary directory is mounted, so that the paths in the backups are the same on every machine.
MOUNT = Path("/srv")
STORE = MOUNT / "recorded-store"

# Resources and attributes by host name. tests/it/releases/cluster.rs has the same, except for node-x.
AGENTS = {
    "node-a": ("cpus:4;cpus(snapshot):0.5;cpus(log):0.5;mem:2048;disk:1000;ports:[30100-30199]", "rack:r1;disk:ssd"),
    "node-b": ("cpus:1;mem:512;disk:1000;ports:[30200-30299]", "rack:r2"),
    "node-c": ("cpus:4;mem:2048;disk:1000;ports:[30300-30399]", "rack:r3"),
    # Runs the projects, and is too small for the other apps.
    "node-p": ("cpus:0.09;mem:512;disk:1000;ports:[30500-30599]", "rack:r4"),
    # Dies, and is removed.
    "node-x": ("cpus:0.09;mem:512;disk:1000;ports:[30600-30699]", "rack:r5"),
}
SLEEP = {"cmd": "exec sleep 3600", "cpus": 0.1, "mem": 16}
ON_A = [["rack", "CLUSTER", "r1"]]
# Stays pending. Resetting its backoff writes a log entry and changes nothing.
PENDING = "/" + "/".join(["pending"] * 19)
GROUPS = ["snapshot", "log"]
# The group of what is added after an upgrade.
UPGRADED = "upgraded"
CREDENTIALS = "ann:recorded"
CENTURY_SECONDS = 100 * 365 * 86_400

# The only program of the stored image. It needs no library, so the image has a few kilobytes.
PROGRAM = """
#include <sys/syscall.h>
#include <unistd.h>
void _start(void) { for (;;) syscall(CALL, 0L, 0L, 0L, 0L); }
"""
COMPOSE_FILE = """\
x-service: &service
  image: $IMAGE
  stop_grace_period: 1s
  deploy: {placement: {constraints: [node.labels.rack == r4]}}
services:
  db:
    <<: *service
    command: /sleep
    restart: always
    environment: {DB_PASSWORD: "password of $GROUP"}
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, /exit], interval: 10m, start_period: 1m, start_interval: 1s}
    x-platformd: {backup: {pauseSeconds: 600}}
  migrate:
    <<: *service
    command: /exit
    depends_on: [db]
  web:
    <<: *service
    command: /sleep
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    networks: {default: {aliases: [front]}}
    volumes: ["./site:/site:ro", "data:/data:ro"]
    configs: [{source: motto, mode: 0440}]
    healthcheck: {test: [CMD, /exit], interval: 10m, start_period: 1m, start_interval: 1s}
    x-platformd: {host: "shop.$GROUP.example", port: 8000, allowFrom: 192.0.2.0/24, sticky: true}
configs:
  motto: {content: "motto of $GROUP"}
volumes:
  data:
"""
# The paths lead into the working directory of the master. No setting makes it connect to a server.
SETTINGS = {
    "snapshot": {"backup-dir": "/proc/self/cwd/scheduled", "backup-keep": "3", "image-store-size": "1G"},
    "log": {"audit-log": "/proc/self/cwd/audit.log", "backup-every": "30d", "trusted-networks": "192.0.2.0/24"},
}

# Requests whose answers follow from the stored data alone.
STORED = [
    "/v2/apps?embed=apps.tasks&embed=apps.counts&embed=apps.deployments&embed=apps.lastTaskFailure",
    "/v2/apps/snapshot/web/versions",
    "/v2/apps/log/web/versions",
    "/v2/groups",
    "/v2/groups/versions",
    "/v2/tasks",
    "/v2/deployments",
    "/v2/pods",
    "/v2/pods/::status",
    "/v1/agents",
    "/v1/deployments?ended=true",
    "/v1/events?app=/snapshot/web",
    "/v1/events?app=/log/web",
    "/v1/flags",
    "/v1/jobs?embed=schedules&embed=history&embed=activeRuns",
    "/v1/kv/?recurse",
    "/v1/session/list",
    *[f"/v1/{name}" for name in ["autoscaling", "ca", "ca/hosts", "certificates", "datacenters", "frameworks", "hosts"]],
    *[f"/v1/{name}" for name in ["quotas", "secrets", "tokens", "volumes"]],
    *[f"/v1/{name}" for name in ["backup-target", "images/stored", "receivers", "registries", "settings"]],
    *[f"/v1/frameworks/{group}" for group in GROUPS],
    *[f"/v1/{name}?app=/{group}/site" for name in ["definitions", "versions"] for group in GROUPS],
    *[f"/v1/definitions?app=/{group}/shop/{app}" for app in ["db", "migrate", "web"] for group in GROUPS],
    *[f"/v1/projects/{group}%2Fshop" for group in GROUPS],
]
# Fields of these answers that depend on the date or on how long the master has run, or whose wording may change.
UNSTABLE = {
    "/v1/autoscaling": {"state", "message"},
    "/v1/certificates": {"expiresAt", "needsAttention", "message"},
    "/v1/datacenters": {"problem"},
    "/v1/hosts": {"message"},
    "/v1/tokens": {"isExpired"},
}
# Requests of which only the names and types of fields are recorded.
COMPUTED: list[tuple[str, str, Any]] = [
    *[("GET", f"/v1/{name}", None) for name in ["agents", "members", "offers", "rebalance", "resilience", "status"]],
    *[("GET", f"/v2/{name}", None) for name in ["info", "leader", "queue", "plugins", "apps/log/web"]],
    *[("GET", f"/v2/apps{app}/explain", None) for app in ["/log/web", "/log/db", PENDING]],
    *[("GET", f"/v1/{name}", None) for name in ["apps", "brake", "endpoints", "images", "instances", "queue", "whoami"]],
    *[("GET", f"/v1/{name}", None) for name in ["autoscaling", "certificates", "tokens", "usage", "agents/node-b/drain"]],
    *[("GET", f"/v1/{name}", None) for name in ["frameworks/log/explain", "jobs/log.backup/explain", "prometheus/targets"]],
    *[("GET", f"/v1/{name}", None) for name in ["agent/self", "catalog/nodes", "health/node/node-a"]],
    *[("GET", f"/v1/{name}", None) for name in ["backup-status", "projects/log%2Fshop", "usage/machines"]],
    *[("GET", f"/master/{name}", None) for name in ["state-summary", "slaves", "roles", "metrics/snapshot", "version"]],
    ("POST", "/v1/what-if", {"drain": ["node-a"], "scale": {"/log/web": 0}}),
    ("POST", "/v1/what-if", {"put": [{"id": "/large", "cmd": "true", "cpus": 6, "instances": 2}]}),
    ("POST", "/v1/what-if", {"add": [{"count": 1, "cpus": 8, "mem": 64}]}),
    ("POST", "/v1/rebalance?maxMoves=1", None),
    ("DELETE", "/v1/rebalance", None),
]


def wait_for(what: str, check: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if found := check():
                return found
        time.sleep(0.1)
    sys.exit(f"error: timed out: {what}")


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextlib.contextmanager
def request(address: str, method: str, path: str, body: Any, headers: dict[str, str]) -> Iterator[http.client.HTTPResponse]:
    """Sends bytes as they are, and any other body as JSON."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        if body is not None and not isinstance(body, bytes):
            body, headers = json.dumps(body), headers | {"Content-Type": "application/json"}
        connection.request(method, path, body, headers)
        yield connection.getresponse()


def send(address: str, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> tuple[int, str]:
    with request(address, method, path, body, headers or {}) as response:
        return response.status, response.read().decode(errors="replace")


class Cluster:
    """One master and its agents, with data directories below `root`."""

    def __init__(self, binary: Path, root: Path) -> None:
        self.binary, self.root = binary, root
        self.api, self.https, self.cluster = free_address(), free_address(), free_address()
        self.agent_api = {name: free_address() for name in AGENTS}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.headers: dict[str, str] = {}
        self.save("credentials", CREDENTIALS)

    def save(self, name: str, text: str) -> None:
        (self.root / name).touch(0o600)
        (self.root / name).write_text(text)

    def run(self, *arguments: str, text: str = "") -> str:
        """The standard output of a command that has to succeed."""
        environment = {"XDG_CONFIG_HOME": str(self.root / "config"), "GITHUB_SHA": "1234567" + "0" * 33}
        return subprocess.check_output([self.binary, *arguments], env=environment, cwd=self.root, input=text, text=True)

    def admin(self, *arguments: str) -> str:
        return self.run(*arguments, "--url", self.api, "--http-credentials", "credentials")

    def accepts(self, *arguments: str) -> bool:
        done = subprocess.run([self.binary, *arguments, "--help"], env={}, cwd=self.root, capture_output=True, check=False)
        return done.returncode == 0

    def output(self, *arguments: str) -> str:
        done = subprocess.run([self.binary, *arguments], env={}, cwd=self.root, capture_output=True, check=False)
        return (done.stdout + done.stderr).decode()

    def spawn(self, name: str, role: str, flags: dict[str, str]) -> None:
        # The network of a project needs the proxy, and its name server.
        if flags.get("--runtime") != "auto":
            flags |= {"--dns": "off"} | ({"--proxy": "off"} if role == "agent" else {})
        arguments = [word for flag in flags.items() for word in flag]
        with (self.root / f"{name}.log").open("a") as log:
            command = [str(self.binary), role, "--data-dir", name, *arguments]
            environment = {"PATH": f"{MOUNT}/bin:/usr/bin:/bin"}
            self.processes[name] = subprocess.Popen(command, env=environment, cwd=self.root, stdout=log, stderr=log)

    def start_master(self, *, with_password: bool = False, agent_timeout: str = "3600s") -> None:
        """Only a master with passwords creates tokens."""
        flags = {"--http": self.api, "--https": self.https, "--cluster": self.cluster, "--cluster-secret-file": "cluster.secret"}
        flags |= {"--agent-timeout": agent_timeout, "--agent-restart-grace": agent_timeout}
        self.headers = {}
        if with_password:
            flags |= {"--http-credentials": "credentials", "--datacenter": "recorded"}
            self.headers = {"Authorization": f"Basic {base64.b64encode(CREDENTIALS.encode()).decode()}"}
        self.spawn("master", "master", flags)
        wait_for("the master leads", lambda: self.has("/v2/apps"))

    def restart_master(self, agent_timeout: str = "3600s") -> None:
        self.stop("master")
        self.start_master(with_password=True, agent_timeout=agent_timeout)
        for name in AGENTS.keys() & self.processes.keys():
            self.wait_for_agent(name, "ready")

    def wait_for_agent(self, name: str, status: str) -> None:
        def has_status() -> bool:
            return any((it["hostname"], it["status"]) == (name, status) for it in self.get("/v1/agents")["agents"])

        wait_for(f"{name} is {status}", has_status)

    def join(self, name: str) -> None:
        """Gives an agent a key of its own."""
        wait_for("the cluster has an authority", lambda: self.has("/v1/ca"))
        token = self.write("POST", "/v1/join-tokens", {"role": "agent"})["token"]
        port = self.agent_api[name].rpartition(":")[2]
        self.run("join", "-", "--root", str(self.root / "joined"), "--address", "127.0.0.1", "--agent-port", port, text=token)
        (self.root / "joined/var/lib/platformd/agent").rename(self.root / name)

    def spawn_agent(self, name: str) -> None:
        resources, attributes = AGENTS[name]
        runtime = "auto" if name == "node-p" else "process"
        flags = {"--http": self.agent_api[name], "--masters": self.cluster, "--runtime": runtime}
        key = f"{name}/agent.key"
        flags["--cluster-secret-file"] = key if (self.root / key).exists() else "agent.secret"
        self.spawn(name, "agent", flags | {"--hostname": name, "--resources": resources, "--attributes": attributes})

    def start_agent(self, name: str) -> None:
        self.spawn_agent(name)
        wait_for(f"{name} is ready", lambda: any(it["hostname"] == name for it in self.get("/v1/offers")["offers"]))

    def start_engine(self) -> None:
        self.save("engine.json", json.dumps({"data-root": str(MOUNT / "engine")}))
        with (self.root / "engine.log").open("a") as log:
            command = ["dockerd", "--config-file", "engine.json"]
            self.processes["engine"] = subprocess.Popen(command, cwd=self.root, stdout=log, stderr=log)
        wait_for("the engine listens", lambda: "API listen on" in (self.root / "engine.log").read_text())

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        process.terminate()
        process.wait()

    def kill_all(self) -> None:
        """Tasks and their shims outlive the agents."""
        for name in list(self.processes):
            self.stop(name)
        self.kill_tasks("*")

    def kill_tasks(self, agent: str) -> None:
        for run in self.root.glob(f"{agent}/tasks/*/run"):
            for process in json.loads(run.read_text()).values():
                with contextlib.suppress(OSError):
                    started = Path(f"/proc/{process['pid']}/stat").read_text().rpartition(")")[2].split()[19]
                    if int(started) == process["started"]:
                        os.kill(process["pid"], signal.SIGTERM)

    def write(self, method: str, path: str, body: Any = None) -> Any:
        status, text = send(self.api, method, path, body, self.headers)
        if status >= 300:
            sys.exit(f"error: {method} {path}: {status} {text}")
        return json.loads(text) if text else None

    def get(self, path: str) -> Any:
        return self.write("GET", path)

    def has(self, path: str) -> bool:
        return send(self.api, "GET", path, None, self.headers)[0] == 200

    def put_app(self, app: str, body: Any) -> str:
        return str(self.write("PUT", f"/v2/apps{app}", body)["deploymentId"])

    def deploy(self, app: str, body: Any) -> None:
        deployment = self.put_app(app, body)
        wait_for(f"{app} is deployed", lambda: all(it["id"] != deployment for it in self.get("/v2/deployments")))

    def abandon(self, app: str, body: Any, check: Callable[[Any], Any]) -> None:
        """Creates an app, and cancels its deployment without a rollback once `check` accepts its explanation."""
        deployment = self.put_app(app, body)
        wait_for(f"{app} is stuck", lambda: check(self.get(f"/v2/apps{app}/explain")))
        send(self.api, "DELETE", f"/v2/deployments/{deployment}?force=true", None, self.headers)

    def fill_log(self, index: int) -> None:
        while (missing := index - self.get("/v1/agents")["index"]) > 0:
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda _: self.write("DELETE", f"/v2/queue{PENDING}/delay"), range(missing)))


def store_everything(cluster: Cluster, group: str) -> None:
    """Creates one of everything that the release stores, with ids that start with `group`."""
    placement = {
        "preferences": [{"attribute": "disk", "value": "ssd", "weight": 30}],
        "spread": [{"attribute": "rack", "weight": 10}],
    }
    web = SLEEP | {
        "instances": 3,
        "labels": {"team": "shop"},
        "portDefinitions": [{"port": 0, "name": "http"}],
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}, "intervalSeconds": 600, "delaySeconds": 1}],
        "placement": placement,
        "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0.5},
    }
    cluster.deploy(f"/{group}/web", web)
    cluster.deploy(f"/{group}/web", {"env": {"GREETING": "hello"}})
    task = cluster.get(f"/v2/apps/{group}/web")["app"]["tasks"][0]["id"]
    cluster.write("DELETE", f"/v2/apps/{group}/web/tasks/{task}?scale=true")
    role = {"role": group, "acceptedResourceRoles": [group, "*"], "constraints": ON_A}
    cluster.deploy(f"/{group}/db", SLEEP | role)
    cluster.deploy(f"/{group}/worker", SLEEP | {"cpus": 0.5, "instances": 2, "portDefinitions": []})
    failing = SLEEP | {"cmd": "exit 3", "constraints": ON_A, "backoffSeconds": 3600}
    cluster.abandon(f"/{group}/failing", failing, lambda it: it["lastTaskFailure"])
    cluster.deploy(f"/{group}/failing", {"instances": 0})
    cluster.write("PUT", f"/v2/groups/{group}/empty", {"dependencies": [f"/{group}/db"]})
    container = {"exec": {"command": {"shell": SLEEP["cmd"]}}, "resources": {"cpus": 0.05, "mem": 32}}
    containers = [container | {"name": name} for name in ["main", "sidecar"]]
    cluster.write("POST", "/v2/pods", {"id": f"/{group}/pod", "containers": containers})
    wait_for("the pod runs", lambda: cluster.get(f"/v2/pods/{group}/pod::status")["status"] == "STABLE")
    cluster.write("PUT", f"/v1/kv/{group}/settings?flags=7", {"debug": True})
    session = cluster.write("PUT", "/v1/session/create", {"Name": group, "Node": "node-a", "Checks": []})["ID"]
    cluster.write("PUT", f"/v1/kv/{group}/lock?acquire={session}", "holder")
    cluster.write("PUT", f"/v1/flags/{group}", {"type": "bool", "value": True})
    volumes = [
        {"containerPath": "data", "mode": "RW", "persistent": {"size": 8}},
        {"containerPath": "settings", "kv": f"{group}/settings"},
    ]
    volume = {"constraints": ON_A, "portDefinitions": [], "container": {"type": "MESOS", "volumes": volumes}}
    cluster.deploy(f"/{group}/volume", SLEEP | volume)
    job = f"/v1/jobs/{group}.backup"
    cluster.write("POST", "/v1/jobs", {"id": f"{group}.backup", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}})
    cluster.write("POST", f"{job}/schedules", {"id": "nightly", "cron": "0 3 * * *", "enabled": False})
    cluster.write("POST", f"{job}/runs")
    wait_for("the job has run", lambda: cluster.get(f"{job}?embed=history")["history"]["successCount"])
    store_settings(cluster, group)
    store_project(cluster, group)
    store_releases(cluster, group)
    store_volume_backup(cluster, group)
    store_moved_volume(cluster, group)
    store_migrations(cluster, group)
    store_tokens(cluster, group)
    store_site(cluster, group)
    store_deleted_volume(cluster, group)
    store_link(cluster, group)
    store_framework(cluster, group)
    cluster.write("PUT", f"/v1/quotas/{group}", {"limits": {"cpus": 1000, "mem": 65536}, "weight": 2})


def store_settings(cluster: Cluster, group: str) -> None:
    """The receiver and the log sink are deleted again, so that no test sends requests to their ports."""
    for name, value in SETTINGS[group].items():
        cluster.write("PUT", f"/v1/settings/{name}", {"value": value})
    cluster.write("PUT", f"/v1/registries/{free_address()}", {"username": group, "password": f"password of {group}"})
    cluster.write("PUT", "/v1/settings/log-sink", {"value": f"syslog://{free_address()}"})
    cluster.write("DELETE", "/v1/settings/log-sink")
    cluster.write("PUT", f"/v1/receivers/{group}", {"url": f"http://{free_address()}/hook", "kind": "webhook"})
    cluster.write("DELETE", f"/v1/receivers/{group}")


def store_image(cluster: Cluster, group: str) -> str:
    """Returns its name. The request that announces it is in the file GROUP/image.json."""
    files = {"data/rows": (f"rows of {group}\n".encode(), 0o640)}
    for name, call in [("sleep", "SYS_ppoll"), ("exit", "SYS_exit")]:
        compiler = ["cc", "-static", "-nostartfiles", "-Os", "-s", f"-DCALL={call}", "-o", str(MOUNT / name), "-xc", "-"]
        subprocess.run(compiler, input=PROGRAM, text=True, check=True)
        files[name] = ((MOUNT / name).read_bytes(), 0o755)
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name, (content, mode) in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(content), mode
            tar.addfile(info, io.BytesIO(content))
    digest = f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}"
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    config = {"os": "linux", "architecture": architecture, "config": {}, "rootfs": {"type": "layers", "diff_ids": [digest]}}
    announcement = {"app": f"/{group}/shop/web", "config": json.dumps(config)}
    cluster.save(f"{group}/image.json", json.dumps(announcement))
    cluster.write("PUT", f"/v1/images/layers/{digest}", gzip.compress(layer.getvalue()))
    wait_for("the image is stored", lambda: cluster.write("POST", "/v1/images", announcement)["isStored"])
    return str(cluster.write("POST", "/v1/images", announcement)["name"])


def store_project(cluster: Cluster, group: str) -> None:
    """The project /GROUP/shop, from the files in the directory GROUP. Its volume gets the file `rows` from the image."""
    (cluster.root / group / "site").mkdir(parents=True)
    (cluster.root / group / "site/index.html").write_text(f"page of {group}\n")
    cluster.save(f"{group}/compose.yaml", COMPOSE_FILE)
    cluster.save(f"{group}/.env", f"GROUP={group}\nIMAGE={store_image(cluster, group)}\n")
    cluster.admin("deploy", group, "--name", f"{group}/shop")
    job = {"id": f"{group}.report", "run": {"like": f"/{group}/shop/web", "args": ["/exit"], "cpus": 0.01}}
    cluster.write("POST", "/v1/jobs", job)


def store_releases(cluster: Cluster, group: str) -> None:
    """The project gets a release with another migration and another page, and is rolled back to its files."""
    project, page = f"{group}/shop", f"{group}/site/index.html"
    files = {name: (cluster.root / name).read_text() for name in [f"{group}/compose.yaml", page]}
    (cluster.root / group / "compose.yaml").write_text(COMPOSE_FILE.replace("command: /exit", "command: /exit again"))
    (cluster.root / page).write_text("another page\n")
    cluster.admin("deploy", group, "--name", project, "--message", f"release of {group}")
    cluster.admin("rollback", project, "--yes")
    for name, text in files.items():
        (cluster.root / name).write_text(text)


def deploy_processes(cluster: Cluster, project: str, racks: str, migration: str, *flags: str) -> None:
    """A project without containers: a database, its migration, and an app that waits for that."""
    common = SLEEP | {"instances": 1, "cpus": 0.02, "portDefinitions": [], "constraints": [["rack", "LIKE", racks]]}
    data = {"container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 8}}]}}
    once = {"completion": "required", "upgradeStrategy": {"maxAttempts": 1}}
    apps = [
        common | data | {"id": "db"},
        common | once | {"id": "migrate", "cmd": migration, "dependencies": ["db"]},
        common | {"id": "web", "dependencies": ["migrate"]},
    ]
    cluster.save("project.json", json.dumps({"id": project, "apps": apps}))
    cluster.admin("deploy", "project.json", *flags)


def wait_for_status(cluster: Cluster, app: str, status: str) -> None:
    wait_for(f"{app} is {status}", lambda: cluster.get(f"/v1/apps?app={app}")["apps"][0]["status"] == status)


def store_migrations(cluster: Cluster, group: str) -> None:
    """Three projects on node-a."""
    migration = "echo migrated"
    # The migration of the second release fails.
    failed = f"/{group}/failed"
    deploy_processes(cluster, failed, "r1", migration)
    deploy_processes(cluster, failed, "r1", "exit 3", "--detach")
    wait_for_status(cluster, f"{failed}/migrate", "failed")

    # After a recovery, the migration waits for its stopped database.
    held = f"/{group}/held"
    deploy_processes(cluster, held, "r1", migration)
    cluster.admin("volumes", "backup", f"{held}/db")
    cluster.admin("stop", f"{held}/db", "--yes")
    cluster.admin("volumes", "recover", f"{held}/db", "--yes", "--detach")
    wait_for_status(cluster, f"{held}/migrate", "pending")

    # Its machine dies. The migration runs once for each release, and once more on the backup.
    recovered = f"/{group}/recovered"
    cluster.start_agent("node-x")
    deploy_processes(cluster, recovered, "r5", migration)
    deploy_processes(cluster, recovered, "r[15]", f"{migration}; true")
    cluster.admin("volumes", "backup", f"{recovered}/db")
    # Under the short timeout, this agent would become unreachable, too.
    cluster.spawn_agent("node-b")
    cluster.restart_master(agent_timeout="15s")
    cluster.processes["node-x"].kill()
    cluster.stop("node-x")
    cluster.kill_tasks("node-x")
    cluster.wait_for_agent("node-x", "unreachable")
    cluster.restart_master()
    cluster.stop("node-b")
    cluster.admin("volumes", "recover", f"{recovered}/db", "--agent", "node-a", "--yes")
    wait_for_status(cluster, f"{recovered}/migrate", "finished")
    cluster.admin("agents", "remove", "node-x")
    shutil.rmtree(cluster.root / "node-x")


def store_volume_backup(cluster: Cluster, group: str) -> None:
    """The volume of the project gets the file `later` after its backup. No scheduled backup is due before 2100."""
    STORE.mkdir(exist_ok=True)
    target = {"url": str(STORE), "password": "password of the store", "schedule": "0 3 1 1 * 2100-2199"}
    change = target if group == GROUPS[0] else {"keep": "3d,2w"}
    # Every agent has to try the store, also the drained one.
    cluster.spawn_agent("node-b")
    wait_for("the store is accepted", lambda: send(cluster.api, "PUT", "/v1/backup-target", change, cluster.headers)[0] == 200)
    cluster.stop("node-b")
    wait_for("the state is in the store", lambda: (cluster.get("/v1/backup-target")["cluster"] or {}).get("latest"))
    project = f"/{group}/shop"
    cluster.admin("volumes", "backup", project)
    [volume] = cluster.get(f"/v1/volumes?app={project}")["volumes"]
    (cluster.root / "node-p/volumes" / volume["id"] / "data/later").write_text(f"later rows of {group}\n")


def store_moved_volume(cluster: Cluster, group: str) -> None:
    """An app whose volume has moved from node-p to node-a."""
    app, volumes = f"/{group}/moved", [{"containerPath": "data", "mode": "RW", "persistent": {"size": 8}}]
    moved = {"cmd": f"echo moved >data/file; {SLEEP['cmd']}", "cpus": 0.01, "constraints": [["rack", "CLUSTER", "r4"]]}
    cluster.deploy(app, SLEEP | moved | {"portDefinitions": [], "container": {"type": "MESOS", "volumes": volumes}})
    cluster.deploy(app, {"constraints": []})
    cluster.admin("volumes", "move", app, "--to", "node-a")


def store_tokens(cluster: Cluster, group: str) -> None:
    """The login with the name of the group has a token for this group."""
    token = cluster.write("POST", "/v1/tokens", {"name": group, "role": "deployer", "scope": f"/{group}"})["token"]
    trust = ["--fingerprint", cluster.get("/v1/ca")["fingerprint"]]
    cluster.run("login", f"https://{cluster.https}", "--context", group, *trust, text=token)
    cluster.write("POST", "/v1/tokens", {"name": f"{group}-expired", "role": "viewer", "ttlSeconds": 1})
    cluster.write("POST", "/v1/tokens", {"name": f"{group}-revoked", "role": "admin"})
    cluster.write("DELETE", f"/v1/tokens/{group}-revoked")
    cluster.write("POST", "/v1/join-tokens", {"role": "master"})


def store_site(cluster: Cluster, group: str) -> None:
    """An autoscaled app with host names and a private port. It prints a secret, which has changed once."""
    own, files = f"own.{group}.example", [f"{group}.pem", f"{group}.key"]
    openssl = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "36500"]
    openssl += ["-subj", f"/CN={own}", "-addext", f"subjectAltName=DNS:{own}", "-out", files[0], "-keyout", files[1]]
    subprocess.run([*openssl, "-addext", "basicConstraints=CA:FALSE"], cwd=cluster.root, capture_output=True, check=True)
    chain, key = ((cluster.root / file).read_text() for file in files)
    cluster.write("POST", "/v1/certificates", {"chain": chain, "key": key})
    cluster.write("PUT", f"/v1/secrets/{group}/password", b"earlier")
    site = SLEEP | {
        "cmd": f'echo "$PASSWORD"; {SLEEP["cmd"]}',
        "constraints": ON_A,
        "secrets": {"password": {"source": f"/{group}/password"}},
        "env": {"PASSWORD": {"secret": "password"}},
        "portDefinitions": [{"port": 0, "name": "http"}, {"port": 0, "name": "rpc"}, {"port": 0, "protocol": "udp"}],
        "labels": {
            "PLATFORMD_0_HOST": f"{own},issued.{group}.example/api",
            "PLATFORMD_1_MODE": "grpc",
            "PLATFORMD_1_PRIVATE": "true",
        },
        "upgradeStrategy": {"maxErrorPercent": 2},
    }
    cluster.deploy(f"/{group}/site", site)
    first = cluster.get(f"/v2/apps/{group}/site")["app"]["version"]
    cluster.write("PUT", f"/v1/secrets/{group}/password", f"password of {group}".encode())

    def is_upgraded() -> bool:
        app = cluster.get(f"/v2/apps/{group}/site")["app"]
        return app["version"] != first and not app["deployments"]

    wait_for("the site has the new secret", is_upgraded)
    wait_for("all hosts have certificates", lambda: all(it.get("source") for it in cluster.get("/v1/certificates")["hosts"]))
    policy = {"min": 1, "max": 3, "cpuPercent": 90, "requestsPerSecond": 100, "cooldownSeconds": 600}
    cluster.write("PUT", f"/v1/apps/{group}%2Fsite/autoscaling", policy)


def store_deleted_volume(cluster: Cluster, group: str) -> None:
    app, volumes = f"/{group}/deleted", [{"containerPath": "data", "mode": "RW", "persistent": {"size": 8}}]
    cluster.deploy(app, SLEEP | {"constraints": ON_A, "portDefinitions": [], "container": {"type": "MESOS", "volumes": volumes}})
    cluster.write("DELETE", f"/v2/apps{app}")
    wait_for("the volume is retained", lambda: any(it.get("expiresAt") for it in cluster.get(f"/v1/volumes?app={app}")["volumes"]))


def store_link(cluster: Cluster, group: str) -> None:
    """The link is disconnected, so that no test sends requests to its port."""
    name, address = f"dc-{group}", free_address()
    flags = {"--http": address, "--cluster": free_address(), "--datacenter": name, "--http-credentials": "credentials"}
    cluster.spawn(name, "master", flags)
    wait_for(f"{name} has a leader", lambda: name in send(address, "GET", "/v1/datacenters", None, cluster.headers)[1])
    token = json.loads(send(address, "POST", "/v1/tokens", {"name": "link", "role": "viewer"}, cluster.headers)[1])["token"]
    cluster.write("PUT", f"/v1/datacenters/{name}", {"urls": [f"http://{address}"], "token": token})
    cluster.write("POST", f"/v1/datacenters/{name}/disconnect")
    cluster.stop(name)


def store_framework(cluster: Cluster, group: str) -> None:
    """A disconnected framework with a command task, whose update is not acknowledged, and a task of a custom executor."""
    path = "/api/v1/scheduler"
    info = {"user": "root", "name": group, "roles": [group], "failover_timeout": CENTURY_SECONDS, "checkpoint": True}
    info |= {"capabilities": [{"type": "MULTI_ROLE"}, {"type": "PARTITION_AWARE"}]}
    subscribe = {"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}
    with request(cluster.api, "POST", path, subscribe, cluster.headers | {"Accept": "application/json"}) as stream:
        events = (json.loads(stream.read(int(length))) for length in iter(stream.readline, b""))
        framework = next(events)["subscribed"]["framework_id"]
        offers = (offer for event in events if event["type"] == "OFFERS" for offer in event["offers"]["offers"])
        offer = next(offer for offer in offers if offer["hostname"] == "node-a")
        amounts = {"cpus": 0.05, "mem": 32}
        resources = [{"name": name, "type": "SCALAR", "scalar": {"value": value}} for name, value in amounts.items()]
        call = {"type": "SUBSCRIBE", "framework_id": framework, "executor_id": {"value": "executor"}, "subscribe": {}}
        command = 'curl -sN -H "Authorization: Bearer $MESOS_EXECUTOR_AUTHENTICATION_TOKEN" -H "Content-Type: application/json"'
        command += f" -d '{json.dumps(call)}' \"$MESOS_AGENT_ENDPOINT/api/v1/executor\"; {SLEEP['cmd']}"
        executor = {"executor_id": call["executor_id"], "command": {"value": command}, "resources": resources}
        tasks = [
            {"name": kind, "task_id": {"value": kind}, "agent_id": offer["agent_id"], "resources": resources, kind: value}
            for kind, value in [("command", {"value": SLEEP["cmd"]}), ("executor", executor)]
        ]
        accept = {"offer_ids": [offer["id"]], "operations": [{"type": "LAUNCH", "launch": {"task_infos": tasks}}]}
        headers = cluster.headers | {"Mesos-Stream-Id": stream.headers["Mesos-Stream-Id"]}
        answer = send(cluster.api, "POST", path, {"type": "ACCEPT", "framework_id": framework, "accept": accept}, headers)
        if answer[0] != 202:
            sys.exit(f"error: ACCEPT: {answer}")

        def is_launched() -> bool:
            states = sorted(task["state"] for task in cluster.get(f"/v1/frameworks/{group}")["tasks"])
            return states == ["TASK_RUNNING", "TASK_STAGING"]

        wait_for("the framework has its tasks", is_launched)
    wait_for("the framework is disconnected", lambda: cluster.get(f"/v1/frameworks/{group}")["framework"].get("disconnectedAt"))


def write_data(cluster: Cluster) -> None:
    """Leaves a master whose snapshot has the group /snapshot and an upgrade that waits, and whose log has /log."""
    cluster.save("cluster.secret", cluster.run("secret", "create"))
    cluster.save("agent.secret", cluster.run("secret", "agent", "--cluster-secret-file", "cluster.secret"))
    cluster.start_master(with_password=True)
    cluster.start_agent("node-b")
    cluster.stop("node-b")
    cluster.write("POST", "/v1/agents/node-b/drain", {"deadlineSeconds": None})
    cluster.join("node-a")
    cluster.save("recovery.key", cluster.write("POST", "/v1/recovery-key")["recoveryKey"])
    cluster.start_agent("node-a")
    cluster.start_engine()
    cluster.start_agent("node-p")
    cluster.abandon(PENDING, SLEEP | {"cpus": 100}, lambda it: it.get("waiting") or it.get("pending"))
    # Fills the first segment of the log, so that the master deletes it after the snapshot.
    cluster.fill_log(SNAPSHOT_ENTRIES - KEPT_ENTRIES - 1_000)
    while len(list(cluster.root.glob("master/log/*.wal"))) < 2:
        cluster.deploy("/padding", SLEEP | {"instances": 0, "env": {"PADDING": f"{time.time():<100000}"}})
    cluster.write("DELETE", "/v2/apps/padding")
    cluster.fill_log(SNAPSHOT_ENTRIES - 1_000)
    store_everything(cluster, "snapshot")
    deadline = {"upgradeStrategy": {"deadlineSeconds": 2**31 - 1}}
    cluster.deploy("/upgrading", SLEEP | {"constraints": ON_A, "portDefinitions": []} | deadline)
    cluster.put_app("/upgrading", {"constraints": [["rack", "CLUSTER", "r9"]]})
    cluster.fill_log(SNAPSHOT_ENTRIES + 10)
    wait_for("the snapshot is written", lambda: not (cluster.root / "master/log/0000000000000000.wal").exists())
    store_everything(cluster, "log")
    stop_and_back_up(cluster)


def upgrade_data(cluster: Cluster, earlier: Path) -> None:
    """Leaves a master with the snapshot and the log entries of the earlier release, followed by those of this one."""
    subprocess.run(["tar", "--no-same-owner", "-xpJf", earlier / "data.tar.xz"], cwd=cluster.root, check=True)
    (cluster.root / "store").rename(STORE)
    (cluster.root / "cluster.backup").unlink()
    snapshots = set(cluster.root.glob("master/snapshots/*"))
    cluster.start_master(with_password=True)

    def is_level_raised() -> bool:
        members = cluster.get("/v1/members")
        return bool(members["level"] == members["members"][0]["level"])

    wait_for("the level rises", is_level_raised)
    # Early recordings leave out the volumes of this agent.
    for volume in cluster.get("/v1/volumes")["volumes"]:
        if (volume["hostname"], volume["status"]) == ("node-a", "inUse"):
            (cluster.root / "node-a/volumes" / volume["id"] / "data").mkdir(parents=True, exist_ok=True)

    def running_tasks() -> set[str]:
        """The instances of this app wait for its upgrade."""
        tasks = cluster.get("/v2/tasks")["tasks"]
        return {it["id"] for it in tasks if it["state"] == "TASK_RUNNING" and it["appId"] != "/upgrading"}

    ended = running_tasks()
    cluster.start_engine()
    for name in ["node-a", "node-p"]:
        cluster.start_agent(name)
    wait_for("all tasks run again", lambda: len(running_tasks() - ended) == len(ended))
    store_migrations(cluster, UPGRADED)
    for group in GROUPS:
        cluster.admin("deploy", group, "--name", f"{group}/shop")
        store_releases(cluster, group)
    stop_and_back_up(cluster)
    # Only the leader writes a snapshot before the level rises. Without it, this is the directory of a follower.
    for snapshot in set(cluster.root.glob("master/snapshots/*")) - snapshots:
        snapshot.unlink()


def stop_and_back_up(cluster: Cluster) -> None:
    wait_for("only /upgrading is being deployed", lambda: len(cluster.get("/v2/deployments")) == 1)
    cluster.stop("node-a")
    cluster.stop("node-p")
    cluster.admin("backup", "save", "cluster.backup")
    cluster.stop("master")


def pack_data(cluster: Cluster, archive: Path) -> None:
    """Leaves out the directories of tasks, which contain absolute paths."""
    patterns = ["master/identity.json", "master/log/*.wal", "master/snapshots/*", "master/images/*.gz"]
    patterns += ["node-a/agent.key", "*.secret", "recovery.key", "cluster.backup", "config/platformd/contexts.json"]
    patterns += ["node-?/agent.state*", "node-?/checkpoints/*.task", "node-?/retained-volumes"]
    files = sorted(file for pattern in patterns for file in cluster.root.glob(pattern))
    # These keep their modes and their empty directories.
    trees = {name: cluster.root / name for name in [*GROUPS, "node-a/volumes", "node-p/volumes"]} | {"store": STORE}

    def without_owner_and_time(info: tarfile.TarInfo) -> tarfile.TarInfo:
        info.uid, info.gid, info.uname, info.gname, info.mtime = 0, 0, "", "", 0
        return info

    with tarfile.open(archive, "w:xz", format=tarfile.GNU_FORMAT) as tar:
        for file in files:
            check_is_neutral(cluster, file)
            info = tarfile.TarInfo(str(file.relative_to(cluster.root)))
            info.size, info.mode = file.stat().st_size, 0o600
            with file.open("rb") as content:
                tar.addfile(info, content)
        for name, tree in trees.items():
            for file in filter(Path.is_file, tree.rglob("*")):
                check_is_neutral(cluster, file)
            tar.add(tree, name, filter=without_owner_and_time)


def check_is_neutral(cluster: Cluster, file: Path) -> None:
    content = file.read_bytes()
    for text in [str(cluster.root), str(cluster.binary.parent)]:
        # Random bytes contain every short text.
        if len(text) > 4 and text.encode() in content:
            sys.exit(f"error: {file} contains '{text}'")


def without(value: Any, names: set[str]) -> Any:
    if isinstance(value, dict):
        return {name: without(item, names) for name, item in value.items() if name not in names}
    return [without(item, names) for item in value] if isinstance(value, list) else value


def command_lines(cluster: Cluster, command: list[str], aliases: list[str]) -> Iterator[str]:
    """`aliases` are names of commands or flags that the help may omit."""
    text = cluster.output(*command, "--help")
    name = " ".join(["platformd", *command])
    yield f"command {name}"
    for short, long in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text, re.MULTILINE):
        yield from (f"flag {name} {flag}" for flag in [short, long] if flag)
    variables = re.findall(r"\[env:\s+(\w+)", text)
    if "Every flag can also be set by an environment variable" in text:
        flags = re.findall(r"^ {6}--([\w-]+)", text, re.MULTILINE)
        variables += [f"PLATFORMD_{flag.upper().replace('-', '_')}" for flag in flags]
    yield from (f"variable {name} {variable}" for variable in dict.fromkeys(variables))
    for form in ["{}", "--{}=1"]:
        # A command with arguments accepts any word.
        if not cluster.accepts(*command, form.format("unknown")):
            yield from (f"alias {name} {word}" for word in map(form.format, aliases) if cluster.accepts(*command, word))
    # The commands are the indented words before the options.
    for word in re.findall(r"^  ([a-z][\w-]*)  ", text.partition("\nOptions:")[0], re.MULTILINE):
        if word != "help":
            yield from command_lines(cluster, [*command, word], aliases)


def toml_lines(cluster: Cluster) -> Iterator[str]:
    """The error about an unknown key lists all keys."""
    for table in ["master", "agent", "dev"]:
        (cluster.root / "unknown.toml").write_text(f"[{table}]\nunknown = 1\n")
        expected = cluster.output(table, "--config", "unknown.toml").partition("expected one of")[2]
        yield from (f"toml {table} {key}" for key in re.findall(r"`([\w-]+)`", expected))


def field_lines(value: Any, path: str = "") -> set[str]:
    kinds = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
    lines = {f"field {path} {kinds.get(type(value), 'null')}"} if path else set()
    if isinstance(value, dict):
        # Keys that start with a slash are ids of apps, and those like 0.2.0 are versions.
        names = [name for name in value if not re.match(r"/|\d+\.\d+\.\d+$", name)]
        lines.update(*(field_lines(value[name], f"{path}.{name}") for name in names))
    elif isinstance(value, list):
        lines.update(*(field_lines(item, f"{path}[]") for item in value))
    return lines


def response_lines(cluster: Cluster) -> Iterator[str]:
    requests = [("master", *request) for request in COMPUTED] + [("agent", "GET", "/v1/tasks", None)]
    for role, method, path, body in requests:
        status, text = send(cluster.api if role == "master" else cluster.agent_api["node-a"], method, path, body)
        if status == 200:
            yield f"response {role} {method} {path} {'' if body is None else json.dumps(body)}".rstrip()
            # The lists in the response to a change depend on how far earlier changes are.
            is_change = method != "GET" and path != "/v1/what-if"
            yield from sorted(line for line in field_lines(json.loads(text)) if not (is_change and "[]" in line))


def metric_lines(cluster: Cluster, documentation: str) -> Iterator[str]:
    """`metric` lines are from the documentation. `series` lines are those that this cluster exports."""
    for name, kind, labels in re.findall(r"^\| `(\w+)` \| (\w+) \| \w+ \|([^|]*)\|", documentation, re.MULTILINE):
        yield " ".join(["metric", name, kind, *re.findall(r"\w+", labels)])
    for role, address in [("master", cluster.api), ("agent", cluster.agent_api["node-c"])]:
        series = re.findall(r"^(\w+)(\{.*\})? ", send(address, "GET", "/metrics")[1], re.MULTILINE)
        lines = {" ".join(["series", role, name, *re.findall(r'(\w+)="', labels)]) for name, labels in series}
        yield from sorted(lines)


def openapi_lines(document: Any) -> Iterator[str]:
    for path, operations in document["paths"].items():
        for method in METHODS:
            if operation := operations.get(method.lower()):
                yield " ".join(["operation", method, path, *(it["name"] for it in operation["parameters"])])
    for name, schema in document["components"]["schemas"].items():
        yield " ".join(["schema", name, *schema.get("properties", {})])


def route_lines(cluster: Cluster, sources: str) -> Iterator[str]:
    """Tries each path with each method. This changes the cluster, so it has to be the last step."""

    def find(pattern: str) -> set[str]:
        return {re.sub(r"{[^}]*}", "x", path) for path in re.findall(pattern, sources)}

    of_agents = find(r'\(\s*"(/[^"\s]*)",\s*(?:get|post)\(')
    for path in sorted(of_agents | {f"/slave(1){path}" for path in of_agents}):
        # No route of an agent has this method, so a known path gives 405.
        if send(cluster.agent_api["node-a"], "PATCH", path)[0] == 405:
            yield f"route agent {path}"
    paths = find(r'(?:route|unlisted)\(\s*"[A-Z]+ (/[^"\s]*)"') | set(cluster.get("/v2/openapi.json")["paths"])
    # Mesos' endpoints answer with and without a prefix, and some with a suffix.
    of_mesos = {path.removeprefix("/master") for path in paths if not path.startswith(("/v0", "/v1", "/v2", "/ui"))}
    paths |= {f"{prefix}{path}{suffix}" for path in of_mesos for prefix in ["", "/master"] for suffix in ["", ".json"]}
    # The tests read responses as text. A line for its operation covers this path.
    paths.discard("/v1/backup")
    for path in sorted({re.sub(r"{[^}]*}", "x", path) for path in paths}):
        for method in METHODS:

            def answer(method: str = method, path: str = path) -> tuple[int, str] | None:
                status, text = send(cluster.api, method, path)
                return None if status == 503 and "leader" in text and "looked" not in text else (status, text)

            status, text = wait_for(f"{method} {path}", answer)
            is_unknown = status == 404 and (not text or "URI not found" in text or "Unknown route" in text)
            if status not in [405, 501] and not is_unknown:
                yield f"route master {method} {path}"


def record_data(cluster: Cluster, target: Path, groups: list[str]) -> None:
    """`groups` have the projects of `store_migrations`."""
    target.mkdir()
    pack_data(cluster, target / "data.tar.xz")
    cluster.start_master()
    paths = STORED + [f"/v1/projects/{group}%2F{name}" for group in groups for name in ["failed", "held", "recovered"]]
    for group in groups:
        volumes = [it for name in ["held", "recovered"] for it in cluster.get(f"/v1/volumes?app=/{group}/{name}")["volumes"]]
        paths += [f"/v1/volume-recoveries/{it['id']}" for it in volumes if not it["expiresAt"]]
    answers = {path: without(cluster.get(path), UNSTABLE.get(path, set())) for path in paths}
    (target / "answers.json").write_text(json.dumps(answers, indent=1) + "\n")
    check_is_neutral(cluster, target / "answers.json")


def record_interfaces(cluster: Cluster, commit: str, target: Path) -> None:
    def source(paths: str) -> str:
        return subprocess.check_output(["git", "grep", "-h", "", commit, "--", f":/{paths}"], cwd=HERE, text=True)

    sources = source("src/*.rs")
    aliases = sorted(set(re.findall(r'#\[(?:arg|command)\(.*alias = "([\w-]+)"', sources)))
    lines = [*command_lines(cluster, [], aliases), *toml_lines(cluster)]
    cluster.start_agent("node-a")
    cluster.start_agent("node-c")
    wait_for("critical agents are known", lambda: cluster.has("/v1/resilience"))
    lines += metric_lines(cluster, source("docs/metrics.md"))
    lines += response_lines(cluster)
    lines += openapi_lines(cluster.get("/v2/openapi.json"))
    lines += route_lines(cluster, sources)
    (target / "interfaces.txt").write_text("".join(f"{line}\n" for line in lines))
    check_is_neutral(cluster, target / "interfaces.txt")


def prepare_namespaces(directory: str) -> None:
    """Hides the machine's name and its Docker engine."""
    programs = {name: os.path.realpath(shutil.which(name) or name) for name in ["nft", "restic"]}
    socket.sethostname("recorded")
    os.umask(0o022)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "--bind", directory, MOUNT], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    MOUNT.chmod(0o755)
    for name in ["bin", "cluster"]:
        (MOUNT / name).mkdir()
    for name, path in programs.items():
        (MOUNT / "bin" / name).symlink_to(path)


def main() -> None:
    if len(sys.argv) not in [3, 4]:
        sys.exit(__doc__)
    commit, binary = sys.argv[1], Path(sys.argv[2]).resolve()
    earlier = HERE / sys.argv[3] if len(sys.argv) == 4 else None
    target = HERE / (f"{commit}-from-{earlier.name}" if earlier else commit)
    if target.exists():
        sys.exit(f"error: {target.name} is already recorded")
    if earlier and not (earlier / "data.tar.xz").exists():
        sys.exit(f"error: {earlier.name} is not recorded; name a directory in {HERE}")
    if MOUNT in [*HERE.parents, *binary.parents]:
        sys.exit(f"error: the recording hides {MOUNT}; move the repository and the binary out of it")
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        sys.exit(f"error: not installed: {', '.join(missing)}")
    if not (directory := os.environ.get("RECORDING_DIRECTORY")):
        unshare = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # The shell reaps the processes that have lost their parent.
        command = [*unshare, "sh", "-c", '"$@"; exit', "sh", sys.executable, *sys.argv]
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
            sys.exit(subprocess.run(command, env=os.environ | {"RECORDING_DIRECTORY": directory}, check=False).returncode)
    prepare_namespaces(directory)
    cluster = Cluster(binary, MOUNT / "cluster")
    try:
        if earlier:
            upgrade_data(cluster, earlier)
            record_data(cluster, target, [UPGRADED])
        else:
            write_data(cluster)
            record_data(cluster, target, GROUPS)
            record_interfaces(cluster, commit, target)
    except BaseException:
        for log in sorted(cluster.root.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
        raise
    finally:
        cluster.kill_all()


if __name__ == "__main__":
    main()
