"""The checks of release.sh. Arguments: PLATFORMD INGRESS_PORT IMAGE CHECK..."""

import contextlib
import glob
import http.client
import json
import os
import pathlib
import selectors
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Event
from typing import Any

import grpc

PLATFORMD, INGRESS, IMAGE = sys.argv[1:4]
PROGRAM = shlex.join([sys.executable, str(pathlib.Path(__file__).with_name("release_app.py").resolve())])
FAULTS = ["500", "hang", "crash", "close", "cut", "grpc-status", "grpc-trailers", "grpc-hang"]
DEADLINE_SECONDS = 120
# The proxy counts a request as abandoned if its client leaves after a second or more.
PATIENCE_SECONDS = 2
FAILED = "failed: "
Json = dict[str, Any]


def platformd(*arguments: str, definition: Json | None = None, code: int = 0) -> str:
    command = [PLATFORMD, *arguments]
    ended = subprocess.run(
        command, input=json.dumps(definition), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    assert ended.returncode == code, f"{arguments} exited with {ended.returncode}:\n{ended.stdout}"
    return ended.stdout


def deploy(definition: Json, code: int = 0) -> str:
    return platformd("deploy", "-", "--timeout", f"{DEADLINE_SECONDS}s", definition=definition, code=code)


def an_app(name: str, cmd: str, mode: str = "http") -> Json:
    check = {"protocol": "HTTP", "path": "/health"} if mode == "http" else {"protocol": "TCP"}
    return {
        "id": f"/release/{name}",
        "cmd": cmd,
        "cpus": 0.1,
        "mem": 256,
        "resourceLimits": {"cpus": "unlimited"},
        "env": {"PYTHONPATH": os.environ["PYTHONPATH"]},
        "labels": {"PLATFORMD_0_MODE": mode, "PLATFORMD_0_HOST": f"{name}.test"},
        "healthChecks": [{**check, "intervalSeconds": 2, "timeoutSeconds": DEADLINE_SECONDS, "maxConsecutiveFailures": 0}],
    }


def gives_up(has_answer_within: Callable[[float], bool], mark: str) -> bool:
    """Only on a request that hangs, for which the app creates the file `mark`.

    After a timeout alone, a good version on a busy machine would seem to hang as often as the bad one.
    """
    for _ in range(DEADLINE_SECONDS // PATIENCE_SECONDS):
        if has_answer_within(PATIENCE_SECONDS):
            return False
        if os.path.isfile(mark):
            break
    return True


def request(host: str, path: str = "/") -> str:
    """The body of the response, or the cause of a failure after `FAILED`."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", int(INGRESS), timeout=DEADLINE_SECONDS)) as connection:
        try:
            connection.request("GET", path, headers={"Host": host})
            with selectors.DefaultSelector() as selector:
                selector.register(connection.sock, selectors.EVENT_READ)
                if gives_up(lambda seconds: bool(selector.select(seconds)), path):
                    return f"{FAILED}no response"
            response = connection.getresponse()
            body = response.read().decode().strip()
            return body if response.status == 200 else f"{FAILED}{response.status} {body}"
        except (OSError, http.client.HTTPException) as error:
            return f"{FAILED}{error!r}"


def get(host: str, path: str = "/") -> str | None:
    """`None` if the request fails."""
    answer = request(host, path)
    return None if answer.startswith(FAILED) else answer


def channel_to(host: str) -> grpc.Channel:
    # Without retries of the client, which would hide lost calls.
    options = [("grpc.default_authority", host), ("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0)]
    return grpc.insecure_channel(f"127.0.0.1:{INGRESS}", options)


def call(channel: grpc.Channel, text: str = "ok") -> str | None:
    """`None` if the call fails."""
    reply, has_ended = channel.unary_unary("/Shop/Say").future(text.encode()), Event()
    reply.add_done_callback(lambda _: has_ended.set())
    if gives_up(has_ended.wait, text):
        reply.cancel()
    return str(reply.result().decode()) if reply.code() == grpc.StatusCode.OK else None


def wait_for_answer(ask: Callable[[], str | None]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while ask() is None:
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


@contextlib.contextmanager
def load(ask: Callable[[], str | None], clients: int = 64) -> Iterator[list[Future[str | None]]]:
    """Ten requests per second, however long they take. Each waits for one of the `clients`."""
    wait_for_answer(ask)
    answers: list[Future[str | None]] = []
    is_done = Event()
    with ThreadPoolExecutor(clients + 1) as pool:

        def repeat() -> None:
            while not is_done.wait(0.1):
                answers.append(pool.submit(ask))

        repeating = pool.submit(repeat)
        try:
            yield answers
        finally:
            is_done.set()
            repeating.result()


def check_version(fault: str) -> None:
    mode, name = "grpc" if fault.startswith("grpc") else "http", f"fault-{fault}"
    # The canary ends after 30 s, so a later verdict would let the version pass. A busy machine needs longer for its requests.
    strategy = {"upgradeStrategy": {"canary": {"share": 10, "seconds": 30, "minRequests": 20}}}
    deploy(an_app(name, f"exec {PROGRAM} {mode} $PORT0 none", mode) | strategy)
    with tempfile.TemporaryDirectory() as marks, channel_to(f"{name}.test") as channel:

        def ask() -> str | None:
            mark = f"{marks}/{uuid.uuid4()}"
            return call(channel, mark) if mode == "grpc" else get(f"{name}.test", mark)

        with load(ask):
            started_at = time.monotonic()
            output = deploy(an_app(name, f"exec {PROGRAM} {mode} $PORT0 {fault}", mode) | strategy, code=6)
            seconds = time.monotonic() - started_at
    reason = output.partition(f"/release/{name} was rolled back, because ")[2].strip()
    # A crash may show in the instance before it shows in the requests.
    assert reason.startswith("the new version failed") or (fault == "crash" and reason), output
    assert ("gave up waiting" in reason) == fault.endswith("hang"), output
    print(f"ok: {fault}, {seconds:.0f} s after the command: {reason}")


def check_versions() -> None:
    with ThreadPoolExecutor(len(FAULTS)) as pool:
        list(pool.map(check_version, FAULTS))


def check_nginx() -> None:
    settings = (
        "daemon off; master_process off; pid nginx.pid; events {} http { access_log off; keepalive_requests 50; "
        "server { listen 127.0.0.1:$PORT0 http2; location / { grpc_pass 127.0.0.1:$PORT1; } } }"
    )
    cmd = f'echo "{settings}" >nginx.conf; nginx -e stderr -p . -c nginx.conf & exec {PROGRAM} grpc $PORT1 none'
    app = an_app("nginx", cmd, "grpc") | {"portDefinitions": [{"port": 0}, {"port": 0}]}
    app["healthChecks"].append({**app["healthChecks"][0], "portIndex": 1})
    deploy(app)
    with channel_to("nginx.test") as channel, ThreadPoolExecutor(16) as pool:
        wait_for_answer(lambda: call(channel))
        answers = list(pool.map(lambda _: call(channel), range(2_000)))
    assert set(answers) == {"ok"}, f"{answers.count(None)} of {len(answers)} calls were lost"
    print(f"ok: none of {len(answers)} calls through nginx with keepalive_requests 50 was lost")


def check_django() -> None:
    app = an_app("django", f"exec {PROGRAM} django $PORT0 django.test")
    app["healthChecks"][0]["path"] = "/"
    app |= {"portDefinitions": [{"port": 0, "name": "http"}], "readinessChecks": [{"path": "/", "portName": "http"}]}
    deploy(app)
    wait_for_answer(lambda: get("django.test"))
    print("ok: Django with ALLOWED_HOSTS is ready")

    app["cmd"], app["readinessChecks"] = f"exec {PROGRAM} django $PORT0 internal", []
    app["healthChecks"][0]["headers"] = {"host": "internal"}
    deploy(app)
    print("ok: a header of the check replaces the host name")


def a_shop(version: str, web_tag: str) -> Json:
    def container(name: str, tag: str) -> Json:
        app = an_app(f"shop-{name}", "test -e /settings && exec busybox httpd -f -p 127.0.0.1:$PORT0 -h /")
        app["healthChecks"][0]["path"] = "/"
        docker = {"type": "DOCKER", "docker": {"image": f"{IMAGE}:{tag}"}}
        # Other tests keep containers busy, which have the weight of one CPU.
        return app | {"id": name, "cpus": 1, "container": docker, "networks": [{"mode": "host"}], "dependencies": ["db"]}

    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    start = f"[ -e data/db ] || {programs}/initdb -N data/db; exec {programs}/postgres -D data/db -k '' -h 127.0.0.1 -p $PORT0"
    database = an_app("db", start, "tcp") | {
        "id": "db",
        "user": "postgres",
        "labels": {"RELEASE": version},
        "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 200}}]},
    }
    return {"id": "/release/shop", "apps": [database, container("web", web_tag), container("worker", version)]}


def is_deploying() -> bool:
    with urllib.request.urlopen(f"{os.environ['PLATFORMD_URL']}/v2/deployments") as response:
        return bool(json.load(response))


def check_group() -> None:
    deploy(a_shop("1", "1"))
    wait_for_answer(lambda: get("shop-web.test"))
    # BusyBox queues only 9 connections. With more, a server that falls behind would lose requests without any release.
    with load(lambda: request("shop-web.test"), clients=4) as answers:
        output = deploy(a_shop("2", "bad"), code=6)
        wait_for_answer(lambda: None if is_deploying() else "the rollback has ended")
    message = output.partition("error: ")[2].strip()
    assert message.startswith("/release/shop/web and /release/shop/worker were rolled back, because /release/shop/web "), output
    assert "/release/shop/db keeps its new version" in message, output
    counts = Counter(answer.result() for answer in answers)
    assert set(counts) == {"1"}, counts
    assert get("shop-worker.test") == "1"
    print(f"ok: none of {len(answers)} requests failed: {message}")


for check in sys.argv[4:]:
    {"versions": check_versions, "nginx": check_nginx, "django": check_django, "group": check_group}[check]()
