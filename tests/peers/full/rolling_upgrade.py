"""Replaces three masters and two agents of the last release one at a time, under requests and writes.

Usage: rolling_upgrade.py PREVIOUS_BINARY BINARY DIRECTORY PORT...
"""

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

OLD_VERSION, OLD_LEVEL = "0.4.0", 7
OLD, NEW, DIR = sys.argv[1], sys.argv[2], Path(sys.argv[3])
PORTS = [int(port) for port in sys.argv[4:]]
API, CLUSTER, SERVICE_PORT = PORTS[0:3], PORTS[3:6], PORTS[6]
MASTERS = ",".join(f"127.0.0.1:{port}" for port in CLUSTER)
PROXIES = ["127.0.0.1", "127.0.0.2"]
DEADLINE_SECONDS = 120
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("PLATFORMD_")}
processes = {}


def request(port, method, path, body=None, host="127.0.0.1"):
    """Returns status and body. The status is 0 without a response."""
    try:
        with contextlib.closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)


def wait_for(what, check):
    until = time.monotonic() + DEADLINE_SECONDS
    while not (found := check()):
        assert time.monotonic() < until, f"timed out: {what}"
        time.sleep(0.1)
    return found


def read(path):
    answers = (request(port, "GET", path) for _ in range(DEADLINE_SECONDS) for port in API)
    return json.loads(next(body for status, body in answers if status == 200))


def start(name, binary, *args):
    with open(DIR / f"{name}.log", "a") as log:
        command = [binary, *args, "--data-dir", DIR / name, "--masters", MASTERS, "--dns", "off"]
        processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT)


def stop(name):
    processes[name].terminate()
    processes.pop(name).wait(DEADLINE_SECONDS)


def start_master(n, binary):
    start(f"master{n}", binary, "master", "--http", f"127.0.0.1:{API[n]}", "--cluster", f"127.0.0.1:{CLUSTER[n]}")


def replace_master(n, binary):
    stop(f"master{n}")
    start_master(n, binary)
    wait_for(f"master {n} is ready", lambda: request(API[n], "GET", "/ready")[0] == 200)


def start_agent(n, binary):
    resources = f"cpus:2;mem:1024;ports:[{30100 + 100 * n}-{30199 + 100 * n}]"
    flags = ["--http", f"127.0.0.1:{PORTS[7 + n]}", "--hostname", PROXIES[n], "--proxy", PROXIES[n]]
    start(f"agent{n}", binary, "agent", *flags, "--runtime", "process", "--resources", resources)


def find_new_level():
    """The level that a cluster of only new masters reaches."""
    command = [NEW, "master", "--http", f"127.0.0.1:{API[0]}", "--cluster", f"127.0.0.1:{CLUSTER[0]}", "--dns", "off"]
    with open(DIR / "single.log", "a") as log:
        processes["single"] = subprocess.Popen([*command, "--data-dir", DIR / "single"], stdout=log, stderr=log, env=ENVIRONMENT)
    wait_for("the single master is ready", lambda: request(API[0], "GET", "/ready")[0] == 200)
    level = wait_for("it reports its level", lambda: read("/v1/members")["members"][0]["level"])
    stop("single")
    assert level > OLD_LEVEL, f"the new binary has level {level}; expected a higher one than that of {OLD_VERSION}"
    return level


def agents_have(**expected):
    agents = [agent for agent in read("/v1/agents")["agents"] if agent["status"] == "ready"]
    return all(sorted(agent[field] for agent in agents) == values for field, values in expected.items())


def cli(*args):
    command = [NEW, *args, "--url", f"127.0.0.1:{API[0]}"]
    return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False).stdout


def tasks():
    return sorted(task["id"] for task in read("/v2/apps/web")["app"]["tasks"] if task["state"] == "TASK_RUNNING")


class Load(threading.Thread):
    def __init__(self, step):
        super().__init__(daemon=True)
        self.step, self.results, self.is_done = step, [], threading.Event()
        self.start()

    def run(self):
        while not self.is_done.wait(0.02):
            self.results.append(self.step(len(self.results)))

    def end(self):
        self.is_done.set()
        self.join()
        return self.results


def store_quota_and_secret():
    for path, body in [("/v1/quotas/shop", {"limits": {"cpus": 1}}), ("/v1/secrets/password", "value")]:
        wait_for(f"{path} is stored", lambda path=path, body=body: request(API[0], "PUT", path, body)[0] in (200, 201))
    wait_for("the old master follows", lambda: "shop" in request(API[2], "GET", "/v1/quotas?stale=true")[1])
    print("with one old master, the features of its release are accepted")


def check_quota_and_secret():
    assert [quota["role"] for quota in read("/v1/quotas")["quotas"]] == ["shop"]
    assert [secret["name"] for secret in read("/v1/secrets")["secrets"]] == ["/password"]


def check_both_agents_get_secret():
    app = {"cmd": '[ -n "$PASSWORD" ] && exec sleep 3600', "cpus": 0.1, "mem": 32, "instances": 2, "portDefinitions": []}
    app |= {"secrets": {"it": {"source": "/password"}}, "env": {"PASSWORD": {"secret": "it"}}}
    answer = request(API[0], "PUT", "/v2/apps/both", app | {"constraints": [["hostname", "UNIQUE"]]})
    assert answer[0] == 201, answer
    wait_for("both agents run the app", lambda: not read("/v2/deployments"))
    assert read("/v2/apps/both")["app"]["tasksRunning"] == 2
    assert request(API[0], "DELETE", "/v2/apps/both")[0] == 200
    wait_for("the app is deleted", lambda: not read("/v2/deployments"))
    print("an old and a new agent start tasks with a secret")


def upgrade_masters():
    replace_master(0, NEW)
    replace_master(0, OLD)
    print("an upgraded master can go back while another is old")
    for n in (0, 1):
        replace_master(n, NEW)

    def has_new_leader():
        members = read("/v1/members")
        if read("/v2/leader")["leader"] == f"127.0.0.1:{API[2]}":
            request(API[2], "DELETE", "/v2/leader")
            return False
        return all(member["version"] for member in members["members"])

    wait_for("a new master leads", has_new_leader)
    store_quota_and_secret()
    assert f"{OLD_VERSION} on 127.0.0.1:{CLUSTER[2]}" in cli("members", "list"), cli("members", "list")
    assert read("/v1/members")["level"] == OLD_LEVEL, read("/v1/members")

    stop("master2")
    wait_for("master 2 is unreachable", lambda: not all(member["isReachable"] for member in read("/v1/members")["members"]))
    assert read("/v1/members")["level"] == OLD_LEVEL, read("/v1/members")
    print("the level stays while one master is old, also if it is down")
    start_master(2, NEW)
    wait_for("the level rises", lambda: read("/v1/members")["level"] == LEVEL)
    # The way back loses this app.
    later = {"cmd": "true", "instances": 0}
    wait_for("an app is stored", lambda: request(API[0], "PUT", "/v2/apps/later", later)[0] in (200, 201))
    print("after the last master, the level rises")


def upgrade_agents():
    for n, levels in enumerate([[OLD_LEVEL, LEVEL], [LEVEL, LEVEL]]):
        stop(f"agent{n}")
        start_agent(n, NEW)
        wait_for(f"agent {n} is new", lambda levels=levels: agents_have(level=levels))
        if n == 0:
            assert f"{OLD_VERSION} on 127.0.0.2" in cli("agents", "list"), cli("agents", "list")
            assert f"{OLD_VERSION} on 1 agent;" in cli("status"), cli("status")
            check_quota_and_secret()
            check_both_agents_get_secret()


def go_back():
    stop("master0")
    start_master(0, OLD)
    assert processes.pop("master0").wait(DEADLINE_SECONDS) != 0
    print("an old master does not start on data of the new level")
    for n in (1, 2):
        stop(f"master{n}")
    kept = max(DIR.glob(f"master*/before-level-{LEVEL}"), key=lambda path: path.stat().st_mtime)
    for n in range(3):
        for name in ("log", "snapshots"):
            shutil.rmtree(DIR / f"master{n}" / name)
            shutil.copytree(kept / name, DIR / f"master{n}" / name)
        start_master(n, OLD)
    wait_for("the agents are back", lambda: agents_have(hostname=PROXIES))
    assert [app["id"] for app in read("/v2/apps")["apps"]] == ["/web"]
    check_quota_and_secret()


def main():
    for n in range(3):
        start_master(n, OLD)
    for n in range(2):
        start_agent(n, OLD)
    wait_for("a leader", lambda: request(API[0], "GET", "/ready")[0] == 200)
    wait_for("two agents", lambda: agents_have(hostname=PROXIES))
    assert agents_have(version=[OLD_VERSION] * 2), f"{OLD} is not release {OLD_VERSION}"
    wait_for("the cluster has the level of the release", lambda: read("/v1/members")["level"] == OLD_LEVEL)
    app = {"cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32, "instances": 4}
    app |= {"portDefinitions": [{"port": SERVICE_PORT, "name": "http"}]}
    assert request(API[0], "PUT", "/v2/apps/web", app)[0] == 201
    wait_for("the app runs", lambda: len(tasks()) == 4 and not read("/v2/deployments"))
    for host in PROXIES:
        wait_for("the proxy answers", lambda host=host: request(SERVICE_PORT, "GET", "/", host=host)[0] == 200)
    before = tasks()

    requests = Load(lambda n: request(SERVICE_PORT, "GET", "/", host=PROXIES[n % 2]))
    writes = Load(lambda n: request(API[n % 3], "PUT", f"/v1/kv/written/{n}", "value") == (200, "true"))
    upgrade_masters()
    upgrade_agents()
    acknowledged = {f"written/{n}" for n, is_written in enumerate(writes.end()) if is_written}
    lost = acknowledged - set(read("/v1/kv/written/?keys"))
    assert acknowledged and not lost, lost
    print(f"0 of {len(acknowledged)} acknowledged writes are lost")
    assert tasks() == before, (tasks(), before)
    print("no task restarted in the upgrade")

    go_back()
    assert tasks() == before, (tasks(), before)
    wait_for("master 0 has found the leader", lambda: request(API[0], "GET", "/ready")[0] == 200)
    answer = request(API[0], "PUT", "/v2/apps/web", {"instances": 5})
    assert answer[0] == 200, answer
    wait_for("the old masters start a task", lambda: len(tasks()) == 5)
    print("the old masters run on the kept state, and the agents follow them")
    failed = [answer for answer in requests.end() if answer[0] != 200]
    assert not failed, failed[:10]
    print(f"0 of {len(requests.results)} requests failed")


def kill_everything():
    """Tasks and proxies outlive their agents. All have the directory in their arguments, or work in it."""
    for process in processes.values():
        process.kill()
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_ours = f"{DIR}/" in (entry / "cmdline").read_text(errors="replace") + os.readlink(entry / "cwd")
            if is_ours:
                os.kill(int(entry.name), signal.SIGKILL)


try:
    LEVEL = find_new_level()
    print(f"from level {OLD_LEVEL} to level {LEVEL}")
    main()
except BaseException:
    for log in sorted(DIR.glob("*.log")):
        print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
    raise
finally:
    kill_everything()
