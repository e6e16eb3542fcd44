"""Each alert of examples/monitoring fires once for its real fault, and each query of its dashboards returns data.

Arguments: the binary, a temporary directory, and 10 free ports. Only the address and the waits of the example are changed.
"""

import contextlib
import json
import math
import pathlib
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

EXAMPLE = pathlib.Path("examples/monitoring")
SAMPLE_APP = f"exec {sys.executable} -B {pathlib.Path(__file__).with_name('sample_app.py').resolve()}"
SMALL = {"cpus": 0.1, "mem": 64}
SECONDS_MAX = 120

platformd, directory = sys.argv[1], pathlib.Path(sys.argv[2])
prometheus_port, good_port, bad_port, stuck_port, *master_ports = map(int, sys.argv[3:])
http_ports, cluster_ports = master_ports[:3], master_ports[3:]
processes = {}
fired = set()


def start(name, *command):
    with (directory / f"{name}.log").open("w") as log:
        processes[name] = subprocess.Popen(command, stdout=log, stderr=log)


def send(port, method, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        error.msg += f": {method} {path}: {error.read().decode()}"
        raise


def api(method, path, body=None):
    return send(http_ports[0], method, path, body)


def query(expression):
    return send(prometheus_port, "GET", f"/api/v1/query?query={urllib.parse.quote(expression)}")["data"]["result"]


def has_value(expression, value):
    return [float(it["value"][1]) for it in query(expression)] == [value]


def firing():
    """The name of each alert, with the app, job or code that it is about."""
    alerts = [it["labels"] for it in send(prometheus_port, "GET", "/api/v1/alerts")["data"]["alerts"] if it["state"] == "firing"]
    subjects = ["app", "job_id", "code", "job", "cluster"]
    return sorted((it["alertname"], next((it[label] for label in subjects if label in it), "")) for it in alerts)


def until(what, condition):
    deadline, error = time.monotonic() + SECONDS_MAX, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as caught:
            error = caught
        time.sleep(0.25)
    raise SystemExit(f"error: timed out: {what}; last error: {error}; firing: {firing()}")


def expect(*alerts):
    for alert in alerts:
        until(alert, lambda alert=alert: alert in firing())
        now = firing()
        assert len(set(now)) == len(now), f"an alert fires twice: {now}"
        fired.add(alert[0])
        print("fires once:", *alert)


def start_prometheus():
    config = (EXAMPLE / "prometheus.yml").read_text().replace("15s", "1s")
    # As the example advises: one entry for each master.
    entry = re.compile(r" +- url: .*\n.*refresh_interval.*\n")
    config = entry.sub(lambda found: "".join(found[0].replace(":8080", f":{port}") for port in http_ports), config)
    (directory / "prometheus.yml").write_text(config)
    alerts = re.sub(r"for: \w+", "for: 2s", (EXAMPLE / "alerts.yml").read_text())
    (directory / "alerts.yml").write_text(alerts.replace("[1m]", "[5s]").replace("50 * 3600", "2").replace("9 * 86400", "2"))
    start("prometheus", "prometheus", f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data",
          f"--web.listen-address=127.0.0.1:{prometheus_port}")


def start_cluster():
    masters = ",".join(f"127.0.0.1:{port}" for port in cluster_ports)
    for n, (http, cluster) in enumerate(zip(http_ports, cluster_ports)):
        start(f"master{n}", platformd, "master", "--data-dir", f"{directory}/master{n}", "--http", f"127.0.0.1:{http}",
              "--cluster", f"127.0.0.1:{cluster}", "--masters", masters, "--dns", "off")
        start(f"agent{n}", platformd, "agent", "--data-dir", f"{directory}/agent{n}", "--http", "127.0.0.1:0", "--masters", masters,
              "--hostname", f"127.0.0.{n + 1}", "--runtime", "process", "--dns", "off",
              "--proxy", "off" if n else "127.0.0.1")
    until("three masters", lambda: all(send(port, "GET", "/ready")["ready"] for port in http_ports))
    until("three agents", lambda: api("GET", "/v1/status")["agents"].get("ready") == 3)


def start_server(app, port, metrics, **others):
    """Waits for the deployment, because earlier requests get 503, which counts as an error of the app."""
    check = {"protocol": "HTTP", "path": "/health", "intervalSeconds": 2, "maxConsecutiveFailures": 0}
    ports = [{"port": port, "name": "metrics" if metrics else "http"}]
    # The slow start exposes requests that are sent too early.
    api("PUT", f"/v2/apps{app}", {**SMALL, "cmd": f"sleep 2; {SAMPLE_APP}", "portDefinitions": ports, "healthChecks": [check], **others})
    until(f"the deployment of {app}", lambda: not any(app in it["affectedApps"] for it in api("GET", "/v2/deployments")))


def send_requests(port):
    while True:
        with contextlib.suppress(OSError):
            urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5).close()
        time.sleep(0.1)


def give_up_requests():
    while True:
        with contextlib.suppress(OSError):
            urllib.request.urlopen(f"http://127.0.0.1:{stuck_port}/", timeout=1.5).close()
        time.sleep(1)


def run_job(name, command):
    api("POST", "/v1/jobs", {"id": name, "run": {**SMALL, "cmd": command, "disk": 0}})
    api("POST", f"/v1/jobs/{name}/runs", {})


def start_good_apps():
    start_server("/web", good_port, True, upgradeStrategy={"minReadySeconds": 0})
    run_job("report", "true")
    threading.Thread(target=send_requests, args=[good_port], daemon=True).start()
    until("all targets", lambda: has_value('sum(up{cluster="dc1"})', 7) and has_value("count(up)", 7))
    until("the app's own metric", lambda: has_value('sample_answer{app="/web"}', 42))
    until("no alerts", lambda: not firing())
    print("found 3 masters, 3 agents and an app; no alert fires")


def break_apps():
    api("PUT", "/v2/apps/web", {"cmd": "exit 1", "backoffSeconds": 0})
    start_server("/errors", bad_port, False, env={"FAIL": "1"})
    threading.Thread(target=send_requests, args=[bad_port], daemon=True).start()
    start_server("/stuck", stuck_port, False, env={"HANG": "1"})
    for _ in range(5):
        threading.Thread(target=give_up_requests, daemon=True).start()
    api("PUT", "/v2/apps/crash", {**SMALL, "cmd": "exit 1", "backoffSeconds": 2, "backoffFactor": 1})
    api("PUT", "/v2/apps/big", {**SMALL, "cmd": "true", "cpus": 100})
    # No agent serves host names.
    api("PUT", "/v2/apps/named", {**SMALL, "cmd": "true", "instances": 0, "labels": {"PLATFORMD_0_HOST": "named.localhost"}})
    run_job("backup", "exit 1")
    expect(("PlatformdJobFailing", "backup"), ("PlatformdInstancesPending", "/big"), ("PlatformdAppDown", "/big"),
           ("PlatformdNeedsAttention", "host_not_served"), ("PlatformdAppCrashing", "/crash"), ("PlatformdUpgradeFailed", "/web"),
           ("PlatformdAppErrors", "/errors"), ("PlatformdAppHangs", "/stuck"))
    innocent = {("PlatformdAppErrors", "/web"), ("PlatformdJobFailing", "report"), ("PlatformdAppDown", "/named")}
    assert not innocent & set(firing()), firing()


def miss_backups():
    (directory / "store").mkdir()
    api("PUT", "/v1/backup-target", {"url": f"{directory}/store", "password": "only-for-this-test", "schedule": "0 3 29 2 *"})
    volumes = [{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]
    api("PUT", "/v2/apps/db", {**SMALL, "cmd": "sleep 60", "container": {"type": "MESOS", "volumes": volumes}})
    expect(("PlatformdVolumeBackupOld", "/db"), ("PlatformdVolumeBackupUnverified", "/db"))


def query_dashboards():
    for path in sorted(EXAMPLE.glob("dashboards/*.json")):
        dashboard = json.loads(path.read_text())
        queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
        queries += [it["expr"] for it in dashboard["annotations"]["list"]]
        variables = [re.fullmatch(r"label_values\((.*), (\w+)\)", it["query"]) for it in dashboard["templating"]["list"][1:]]
        queries += [f'count(count by ({label}) ({series}) and on ({label}) {{{label}!=""}})' for series, label in (it.groups() for it in variables)]
        for text in queries:
            expression = re.sub(r"\[(\$__rate_interval|1m)]", "[5m]", text).replace("$cluster", "dc1").replace("$app", "/web")
            until(expression, lambda expression=expression: any(not math.isnan(float(it["value"][1])) for it in query(expression)))
        print(f"all {len(queries)} queries of {path.name} return data")


def break_machines():
    for name in ["agent1", "agent2"]:
        processes[name].send_signal(signal.SIGSTOP)
    expect(("PlatformdAgentUnavailable", "dc1"), ("PlatformdBrakeOn", "dc1"), ("PlatformdTargetDown", "platformd-agents"))
    assert not {"PlatformdMasterDown", "PlatformdNoLeader"} & {name for name, _ in firing()}, firing()
    processes["master1"].kill()
    expect(("PlatformdMasterDown", "dc1"))
    processes["master2"].kill()
    expect(("PlatformdNoLeader", "dc1"))


def stop():
    for process in processes.values():
        process.kill()
        process.wait()


try:
    start_prometheus()
    expect(("PlatformdNotScraped", "platformd-masters"))
    start_cluster()
    start_good_apps()
    break_apps()
    miss_backups()
    query_dashboards()
    break_machines()
    untested = set(re.findall(r"alert: (\w+)", (EXAMPLE / "alerts.yml").read_text())) - fired
    assert not untested, f"no fault for {untested}"
finally:
    stop()
