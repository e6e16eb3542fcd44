"""Starts three masters and an agent, kills the leader, writes, and counts the elections.

Usage, in an empty network namespace: distant_masters.py BINARY DIRECTORY ROUND_TRIP_MS:SYNC_MS...

All processes listen on NEAR and know each other as FAR. Packets for FAR leave through a TUN device, and come back later with
their addresses swapped. So the kernel's TCP sees the delay, in handshakes and resets, too.
"""

import contextlib
import fcntl
import http.client
import json
import os
import queue
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

BINARY, DIR = sys.argv[1], Path(sys.argv[2])
NEAR, FAR = "198.51.100.1", "198.51.100.2"
API, CLUSTER = [8081, 8082, 8083], [5051, 5052, 5053]
LEADER_SECONDS_MAX = 30
WRITES = 100
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("PLATFORMD_")}


class Link:
    def __init__(self):
        self.one_way_seconds, self.packets = 0, queue.SimpleQueue()
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH", b"slow", IFF_TUN | IFF_NO_PI))
        for command in ["link set lo up", f"address add {NEAR}/24 dev slow", "link set slow up"]:
            subprocess.run(["ip", *command.split()], check=True)
        for work in [self.receive, self.deliver]:
            threading.Thread(target=work, daemon=True).start()

    def receive(self):
        while packet := os.read(self.device, 65536):
            if packet[0] >> 4 == 4:
                # Swapping does not change the checksums.
                swapped = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
                self.packets.put((time.monotonic() + self.one_way_seconds, swapped))

    def deliver(self):
        while True:
            due, packet = self.packets.get()
            time.sleep(max(0, due - time.monotonic()))
            os.write(self.device, packet)


def request(master, method, path, body=None):
    """Returns status and body. The status is 0 without a response."""
    try:
        with contextlib.closing(http.client.HTTPConnection(NEAR, API[master], timeout=30)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)


def metric(master, name):
    lines = request(master, "GET", "/metrics")[1].splitlines()
    return next((float(line.split()[1]) for line in lines if line.startswith(f"platformd_{name} ")), 0)


def wait_for(what, seconds, check):
    began = time.monotonic()
    while not check():
        assert time.monotonic() < began + seconds, f"not within {seconds} s: {what}"
        time.sleep(0.05)
    return time.monotonic() - began


class Cluster:
    def __init__(self, directory, sync_millis):
        self.directory, self.processes = directory, {}
        directory.mkdir()
        (directory / "sync-millis").write_text(str(sync_millis))
        for role, command in [("master", ["create"]), ("agent", ["agent", "--cluster-secret-file", directory / "master.secret"])]:
            (directory / f"{role}.secret").touch(0o600)
            (directory / f"{role}.secret").write_bytes(subprocess.check_output([BINARY, "secret", *command], env=ENVIRONMENT))

    def start(self, name, *arguments):
        masters = ",".join(f"{FAR}:{port}" for port in CLUSTER)
        common = ["--data-dir", self.directory / name, "--masters", masters, "--dns", "off", "--insecure"]
        slow = {"LD_PRELOAD": str(DIR / "slow_sync.so"), "SLOW_SYNC_FILE": str(self.directory / "sync-millis")}
        with open(self.directory / f"{name}.log", "a") as log:
            command = [BINARY, *arguments, *common, "--cluster-secret-file", self.directory / f"{arguments[0]}.secret"]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT | slow)

    def start_master(self, n):
        listen = ["--http", f"{NEAR}:{API[n]}", "--cluster", f"{NEAR}:{CLUSTER[n]}"]
        advertise = ["--advertise-http", f"{FAR}:{API[n]}", "--advertise-cluster", f"{FAR}:{CLUSTER[n]}"]
        self.start(f"master{n}", "master", *listen, *advertise)

    def kill(self, name):
        self.processes[name].kill()
        self.processes.pop(name).wait()


def leader_among(masters):
    """The master that leads and has read with a majority."""
    leaders = [n for n in masters if metric(n, "leader") == 1]
    return next((n for n in leaders if request(n, "GET", "/v2/apps")[0] == 200), None)


def agent_statuses(master):
    status, body = request(master, "GET", "/v1/agents")
    return [agent["status"] for agent in json.loads(body)["agents"]] if status == 200 else []


def check(cluster):
    masters = [0, 1, 2]
    for n in masters:
        cluster.start_master(n)
    cluster.start("agent", "agent", "--http", "127.0.0.1:5059", "--runtime", "process", "--proxy", "off")
    first = wait_for("a leader after the start", LEADER_SECONDS_MAX, lambda: leader_among(masters) is not None)
    wait_for("the agent is ready", 60, lambda: agent_statuses(0) == ["ready"])

    killed = leader_among(masters)
    assert killed is not None, "the first leader has not stayed"
    cluster.kill(f"master{killed}")
    survivors = [n for n in masters if n != killed]
    second = wait_for("a leader after the kill", LEADER_SECONDS_MAX, lambda: leader_among(survivors) is not None)
    term = max(metric(n, "raft_term") for n in survivors)
    assert term > 0
    cluster.start_master(killed)

    began = time.monotonic()
    for number in range(WRITES):
        app = {"cmd": "true", "instances": 0}
        status, body = request(survivors[number % 2], "PUT", f"/v2/apps/app{number}", app)
        assert status == 201, f"write {number}: {status} {body}"
    each = (time.monotonic() - began) / WRITES

    def apps_of_killed():
        status, body = request(killed, "GET", "/v2/apps?stale=true")
        return len(json.loads(body)["apps"]) if status == 200 else 0

    wait_for("the killed master has all apps", 60, lambda: apps_of_killed() == WRITES)
    assert agent_statuses(killed) == ["ready"]
    elections = max(metric(n, "raft_term") for n in masters) - term
    assert elections <= 1, f"{elections:.0f} further elections"
    return (
        f"leader {first:.1f} s after the start and {second:.1f} s after the kill, "
        f"{WRITES} writes of {each * 1000:.0f} ms, {elections:.0f} further elections"
    )


def main():
    link = Link()
    for case in sys.argv[3:]:
        round_trip, sync = (int(part) for part in case.split(":"))
        link.one_way_seconds = round_trip / 2000
        cluster = Cluster(DIR / f"{round_trip}-{sync}", sync)
        try:
            print(f"round trip {round_trip} ms, sync {sync} ms: {check(cluster)}", flush=True)
        except AssertionError:
            print(f"round trip {round_trip} ms, sync {sync} ms: FAILED", flush=True)
            subprocess.run(["tail", "-n", "15", *sorted(cluster.directory.glob("*.log"))], check=False)
            raise
        finally:
            for name in list(cluster.processes):
                cluster.kill(name)


main()
