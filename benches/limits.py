#!/usr/bin/env python3
"""Sends large requests to a master whose address space is limited to 1 GiB, and prints what each costs.

    cargo build --release && benches/limits.py target/release/platformd [PART_OF_A_NAME]

Each request gets a new master. Exits with 1 if a master ends, a status is not the expected one, or a refusal takes more
than 200 ms of CPU or 100 MiB. Needs `prlimit` of util-linux.
"""

import http.client
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

REFUSAL_CPU_MS_MAX = 200
REFUSAL_MIB_MAX = 100
APP: dict[str, object] = {"id": "/large", "cmd": "true", "instances": 0}
JOB: dict[str, object] = {"id": "large", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}}


@dataclass
class Case:
    name: str
    request: str
    body: object
    status: int
    clients: int = 1


def usual_app(number: int, size: int = 1) -> dict[str, object]:
    return {
        **APP,
        "id": f"/app{number}",
        "env": {f"VARIABLE_{at}": "a value of usual length" for at in range(10 * size)},
        "labels": {f"label-{at}": "value" for at in range(5 * size)},
        "portDefinitions": [{"port": 0, "name": f"port{at}"} for at in range(size)],
        "healthChecks": [{"path": f"/health/{at}"} for at in range(size)],
        "constraints": [["rack", "LIKE", rf"\w+-\w+-\w+{at}"] for at in range(size)],
    }


def cases() -> Iterator[Case]:
    yield Case("usual app", "POST /v2/apps", usual_app(0), 201)
    yield Case("app of ten times that", "POST /v2/apps", usual_app(0, 10), 201)
    for count in (100, 1_000):
        yield Case(f"group of {count} usual apps", "PUT /v2/groups", {"apps": [usual_app(at) for at in range(count)]}, 200)
    yield Case("4,000,000 ports", "POST /v2/apps", {**APP, "ports": [0] * 4_000_000}, 422)
    yield Case("390,000 ports", "POST /v2/apps", {**APP, "ports": [0] * 390_000}, 422)
    checks = [{"path": f"/{at}"} for at in range(30_000)]
    yield Case("30,000 health checks", "POST /v2/apps", {**APP, "healthChecks": checks}, 422)
    for count in (80_000, 70_000):
        yield Case(f"list of {count} apps", "PUT /v2/apps", [{**APP, "id": f"a{at}", "ports": []} for at in range(count)], 422)
    yield Case("description of 7 MiB", "POST /v1/jobs", {**JOB, "description": "x" * (7 << 20)}, 422)
    yield Case("variable of 7 MiB", "PUT /v2/apps/large", {**APP, "env": {"X": "x" * (7 << 20)}}, 422)
    for count in (12, 1):
        schedules = [{"id": f"s{at}", "cron": "0 0 1 * 1#5"} for at in range(count)]
        yield Case(f"{count} impossible schedules", "POST /v1/jobs", {**JOB, "schedules": schedules}, 422)
    for name, pattern in (("that ignore case", r"(?i)" + r"[\s\S]" * 600), ("too large", r"\w{9999}")):
        rules = [["rack", "LIKE", f"{pattern}{at}"] for at in range(64)]
        yield Case(f"64 patterns {name}", "POST /v2/apps", {**APP, "constraints": rules}, 422)
    container = {"name": "c", "resources": {}, "volumeMounts": [{"name": "v", "mountPath": "m"}] * 128}
    pod = {"id": "/large", "volumes": [{"name": "v", "host": "/" * 300_000}], "containers": [container] * 32}
    yield Case("pod that repeats a long path", "POST /v2/pods", pod, 422)
    added = {"count": 10_000, "cpus": 1, "mem": 1, "attributes": {f"a{at}": "x" * 1_000 for at in range(256)}}
    yield Case("10,000 large added agents", "POST /v1/what-if", {"add": [added]}, 422)
    yield Case("390,000 operations on keys", "PUT /v1/txn", [0] * 390_000, 413)
    # The most memory that the limits of a body allow.
    objects = [{"a": 0}] * 74_000
    yield Case("most objects and values", "PUT /v2/apps/large", {**APP, "x": objects, "y": [[[["a"]]]] * 62_000}, 422)
    for kind in ("containers", "apps"):
        definitions = [{"id": "/large", kind: [], "x": objects}]
        yield Case(f"most objects beside {kind}", "POST /v1/definitions", {"definitions": definitions}, 422)
    yield Case("30 clients with most objects", "PUT /v2/apps/large", {**APP, "x": objects}, 422, clients=30)


def send(port: int, request: str, body: bytes | None = None) -> tuple[int, str]:
    method, path = request.split()
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request(method, path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


@contextmanager
def master(binary: str) -> Iterator[tuple[int, int]]:
    """Yields the process id and the HTTP port."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        port, cluster = first.getsockname()[1], f"127.0.0.1:{second.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as data:
        flags = ["--data-dir", data, "--http", f"127.0.0.1:{port}", "--cluster", cluster, "--masters", cluster, "--dns", "off"]
        process = subprocess.Popen(["prlimit", f"--as={1 << 30}", binary, "master", *flags], stderr=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + 60
            while send(port, "GET /v2/apps")[0] != 200:
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit("the master did not start")
                time.sleep(0.05)
            yield process.pid, port
        finally:
            process.kill()
            process.wait()


def cpu_ms(pid: int) -> float:
    """Reads the clock that `clock_getcpuclockid` returns."""
    return 1000 * time.clock_gettime((~pid << 3) | 2)


def mib(pid: int, field: str) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def measure(binary: str, case: Case) -> bool:
    """Prints one row. Returns whether the result is within the bounds."""
    body = json.dumps(case.body, separators=(",", ":")).encode()
    with master(binary) as (pid, port), ThreadPoolExecutor(case.clients) as pool:
        cpu, memory, slowest_ping = cpu_ms(pid), mib(pid, "VmRSS"), 0.0
        responses = [pool.submit(send, port, case.request, body) for _ in range(case.clients)]
        while not all(response.done() for response in responses):
            started = time.monotonic()
            send(port, "GET /ping")
            slowest_ping = max(slowest_ping, 1000 * (time.monotonic() - started))
            time.sleep(0.02)
        if send(port, "GET /ping")[0] != 200:
            print(f"{case.name}: THE MASTER ENDED")
            return False
        cpu, memory = (cpu_ms(pid) - cpu) / case.clients, mib(pid, "VmHWM") - memory
    statuses = {response.result()[0] for response in responses}
    is_cheap = cpu <= REFUSAL_CPU_MS_MAX and memory / case.clients <= REFUSAL_MIB_MAX
    is_good = statuses == {case.status} and (case.status < 400 or is_cheap)
    reason = responses[0].result()[1].split('"errors":["')[-1][:70] if case.status >= 400 else ""
    figures = f"{len(body) / 1024:7.0f} {max(statuses):6} {cpu:7.0f} {memory:6.0f} {slowest_ping:8.0f}"
    print(f"{case.name:30} {figures} {'' if is_good else 'FAILED '}{reason}", flush=True)
    return is_good


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    print(f"{'request':30}     KiB status  CPU ms    MiB /ping ms")
    results = [measure(sys.argv[1], case) for case in cases() if "".join(sys.argv[2:]) in case.name]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
