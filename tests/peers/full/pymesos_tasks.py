"""Runs 1,000 tasks with pymesos, and kills the leader in the middle. Each task appends its id to a file.

Usage: pymesos_tasks.py FILE HOST:PORT=PID...
"""

import collections
import contextlib
import getpass
import http.client
import itertools
import os
import signal
import sys
import threading
import time

from pymesos import MesosSchedulerDriver, Scheduler

TASKS = 1000
KILL_AFTER = 400
CPUS, MEM = 0.1, 32
# What pymesos raises if the master is gone. An exception in a callback would end its driver.
CALL_ERRORS = (OSError, RuntimeError, http.client.HTTPException)


def scalar(name, value):
    return {"name": name, "type": "SCALAR", "scalar": {"value": value}}


class Tasks(Scheduler):
    def __init__(self, path, pids):
        self.path, self.pids = path, pids
        self.waiting = collections.deque(str(number) for number in range(TASKS))
        self.launched, self.finished, self.errors = set(), set(), []
        self.killed, self.at_kill, self.relaunched = None, 0, 0
        self.addresses = itertools.cycle(pids)
        self.done = threading.Event()

    def disconnected(self, driver):
        # Without ZooKeeper, pymesos knows only the master that it has talked to.
        if driver.master == self.killed:
            driver.change_master(next(address for address in self.addresses if address != self.killed))

    def reregistered(self, driver, master):
        with contextlib.suppress(*CALL_ERRORS):
            driver.reconcileTasks([{"task_id": {"value": task}} for task in self.launched])

    def resourceOffers(self, driver, offers):
        for offer in offers:
            free = {resource["name"]: resource.get("scalar", {}).get("value") for resource in offer["resources"]}
            count = min(round(free.get("cpus", 0) / CPUS), int(free.get("mem", 0) // MEM), len(self.waiting))
            ids = [self.waiting.popleft() for _ in range(count)]
            self.launched.update(ids)
            tasks = [
                {
                    "name": f"task {task}",
                    "task_id": {"value": task},
                    "agent_id": offer["agent_id"],
                    "resources": [scalar("cpus", CPUS), scalar("mem", MEM)],
                    "command": {"value": f'echo "$MESOS_TASK_ID" >>{self.path}'},
                }
                for task in ids
            ]
            with contextlib.suppress(*CALL_ERRORS):
                driver.launchTasks(offer["id"], tasks, {"refuse_seconds": 1})

    def statusUpdate(self, driver, status):
        task, state = status["task_id"]["value"], status["state"]
        if state == "TASK_FINISHED":
            self.launched.discard(task)
            self.finished.add(task)
        elif state == "TASK_LOST" and status["reason"] in ("REASON_RECONCILIATION", "REASON_INVALID_OFFERS"):
            # The leader was killed before it had recorded the launch.
            if task in self.launched:
                self.launched.remove(task)
                self.waiting.append(task)
                self.relaunched += 1
        elif state not in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"):
            self.errors.append(status)
        if self.killed is None and len(self.finished) >= KILL_AFTER and self.launched:
            self.killed, self.at_kill = driver.master, len(self.launched)
            os.kill(self.pids[self.killed], signal.SIGKILL)
        with contextlib.suppress(*CALL_ERRORS):
            driver.acknowledgeStatusUpdate(status)
        if len(self.finished) == TASKS or self.errors:
            self.done.set()

    def error(self, driver, message):
        self.errors.append(message)
        self.done.set()


def main():
    path = sys.argv[1]
    pids = {address: int(pid) for address, pid in (argument.split("=") for argument in sys.argv[2:])}
    tasks = Tasks(path, pids)
    framework = {"name": "thousand", "user": getpass.getuser()}
    driver = MesosSchedulerDriver(tasks, framework, next(iter(pids)), implicit_acknowledgements=False)
    started = time.monotonic()
    driver.start()
    while not (is_done := tasks.done.wait(1)) and not driver.aborted and time.monotonic() < started + 300:
        pass
    driver.stop()
    driver.join()
    assert is_done and not tasks.errors, (len(tasks.finished), sorted(tasks.launched), tasks.errors)
    assert tasks.killed not in (None, driver.master)
    with open(path) as file:
        runs = collections.Counter(file.read().split())
    assert runs == collections.Counter(str(number) for number in range(TASKS)), runs.most_common(5)
    print(
        f"pymesos ran {TASKS} tasks once each in {time.monotonic() - started:.0f} s; {tasks.at_kill} were launched "
        f"when the leader was killed, and {tasks.relaunched} launches had to be repeated"
    )


main()
