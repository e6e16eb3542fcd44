"""A framework that counts primes on all agents: scheduler.py MASTER_HOST:PORT [LIMIT [PARTS]].

Each part of the numbers is a task. One custom executor on each agent runs them. Needs pymesos here, and under the same
path of Python on the agents. PLATFORMD_TOKEN holds an admin token, if the cluster requires one.
"""

import os
import sys
from pathlib import Path
from typing import Any

from pymesos import MesosSchedulerDriver, Scheduler, decode_data, encode_data  # type: ignore

Json = dict[str, Any]

TASK = {"cpus": 1.0, "mem": 32.0}
EXECUTOR = {"cpus": 0.1, "mem": 32.0}
ATTEMPTS_MAX = 3


def resources(amounts: dict[str, float]) -> list[Json]:
    return [{"name": name, "type": "SCALAR", "scalar": {"value": value}} for name, value in amounts.items()]


class PrimeScheduler(Scheduler):  # type: ignore[misc]
    def __init__(self, limit: int, parts: int) -> None:
        self.ranges = [(limit * part // parts, limit * (part + 1) // parts) for part in range(parts)]
        self.waiting = [(part, 1) for part in range(parts)]
        self.launched: dict[str, tuple[int, int]] = {}
        self.counts: dict[int, int] = {}
        source = Path(__file__).with_name("executor.py").read_text()
        command = {"shell": False, "value": sys.executable, "arguments": [sys.executable, "-c", source]}
        self.executor = {"executor_id": {"value": "counter"}, "command": command, "resources": resources(EXECUTOR)}

    def reregistered(self, driver: Any, master: Json) -> None:
        # A launch may have been lost with the leader. The answer to this question then says so.
        driver.reconcileTasks([{"task_id": {"value": task}} for task in self.launched])

    def error(self, driver: Any, message: str) -> None:
        # For example after a teardown. Otherwise pymesos would subscribe again and again.
        print(f"error: {message}", file=sys.stderr)
        driver.abort()

    def resourceOffers(self, driver: Any, offers: list[Json]) -> None:
        for offer in offers:
            free = {name: sum(it["scalar"]["value"] for it in offer["resources"] if it["name"] == name) for name in TASK}
            if not offer.get("executor_ids"):
                free = {name: free[name] - EXECUTOR[name] for name in TASK}
            room = max(0, min(int(free[name] // TASK[name]) for name in TASK))
            chosen, self.waiting = self.waiting[:room], self.waiting[room:]
            # Without tasks, this declines the offer.
            driver.launchTasks(offer["id"], [self.task(offer, *it) for it in chosen], {"refuse_seconds": 1})

    def task(self, offer: Json, part: int, attempt: int) -> Json:
        task_id, (start, end) = f"part-{part}.{attempt}", self.ranges[part]
        self.launched[task_id] = (part, attempt)
        return {
            "task_id": {"value": task_id},
            "name": f"{start} to {end}",
            "agent_id": offer["agent_id"],
            "resources": resources(TASK),
            "executor": self.executor,
            "data": encode_data(f"{start} {end}".encode()),
        }

    def statusUpdate(self, driver: Any, status: Json) -> None:
        task_id, state = status["task_id"]["value"], status["state"]
        # An update may arrive twice.
        if task_id not in self.launched or state in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"):
            return
        part, attempt = self.launched.pop(task_id)
        print(task_id, state, status.get("message", ""), flush=True)
        if state == "TASK_FINISHED":
            self.counts[part] = int(decode_data(status["data"]))
        elif attempt < ATTEMPTS_MAX:
            self.waiting.append((part, attempt + 1))
        if not self.waiting and not self.launched:
            driver.stop()


def main(master: str, limit: str = "10000000", parts: str = "20") -> None:
    scheduler = PrimeScheduler(int(limit), int(parts))
    framework = {"name": "primes", "user": "", "checkpoint": True}
    token = os.environ.get("PLATFORMD_TOKEN")
    MesosSchedulerDriver(scheduler, framework, master, principal=token and "primes", secret=token).run()
    if len(scheduler.counts) < int(parts):
        sys.exit(f"error: only {len(scheduler.counts)} of {parts} parts were counted")
    print(f"{sum(scheduler.counts.values())} primes below {limit}")


if __name__ == "__main__":
    main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 4 else sys.exit(__doc__)
