"""Runs HAProxy with all apps that have the label HAPROXY_GROUP, and updates it after each event of Marathon's API.

Arguments: a master's URL, and a directory for the configuration.
"""

import json
import pathlib
import signal
import subprocess
import sys
import time
import urllib.request

EVENTS = ["status_update_event", "health_status_changed_event", "api_post_event"]
HEAD = """defaults
  mode http
  retries 3
  option redispatch 1
  timeout connect 1s
  timeout client 30s
  timeout server 30s
"""


def is_ready(app, task):
    results = task["healthCheckResults"]
    is_healthy = all(result["alive"] for result in results) and len(results) >= len(app["healthChecks"])
    return task["state"] == "TASK_RUNNING" and is_healthy


def configuration(apps):
    text = ""
    for app in apps:
        if "HAPROXY_GROUP" not in app["labels"]:
            continue
        for index, definition in enumerate(app["portDefinitions"]):
            text += f"listen {app['id'].strip('/').replace('/', '_')}_{index}\n  bind :{definition['port']}\n"
            for task in app["tasks"]:
                if is_ready(app, task):
                    text += f"  server {task['id']} {task['host']}:{task['ports'][index]}\n"
    return text


class HaProxy:
    """Each configuration gets a process of its own. It takes over the ports of the one before, which ends."""

    def __init__(self, directory):
        self.directory, self.current, self.process, self.count = pathlib.Path(directory), None, None, 0

    def socket(self):
        return self.directory / f"haproxy-{self.count}.sock"

    def update(self, text):
        if text == self.current or "listen" not in text:
            return
        print(time.strftime("%T"), text, flush=True)
        file = self.directory / "haproxy.cfg"
        predecessor = ["-x", self.socket(), "-sf", str(self.process.pid)] if self.process else []
        self.current, self.count = text, self.count + 1
        file.write_text(f"global\n  stats socket {self.socket()} expose-fd listeners\n{HEAD}{text}")
        self.process = subprocess.Popen(["haproxy", "-db", "-f", file, *predecessor])
        while not self.socket().exists() and self.process.poll() is None:
            time.sleep(0.01)


def follow(master, haproxy):
    query = "&".join(f"event_type={name}" for name in EVENTS)
    headers = {"Accept": "text/event-stream"}
    request = urllib.request.Request(f"{master}/v2/events?{query}&plan-format=light", headers=headers)
    with urllib.request.urlopen(request, timeout=60) as stream:
        line = b"data:"
        while line:
            if line.startswith(b"data:"):
                with urllib.request.urlopen(f"{master}/v2/apps?embed=apps.tasks", timeout=10) as response:
                    haproxy.update(configuration(json.load(response)["apps"]))
            line = stream.readline()


def main(master, directory):
    haproxy = HaProxy(directory)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        follow(master, haproxy)
    finally:
        if haproxy.process:
            haproxy.process.terminate()
            haproxy.process.wait()


main(*sys.argv[1:])
