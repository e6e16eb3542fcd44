"""The executor of scheduler.py: counts the primes in the range of each task."""

import time
from http.client import HTTPException
from math import isqrt
from threading import Thread
from typing import Any

from pymesos import Executor, MesosExecutorDriver, decode_data, encode_data  # type: ignore


def count_primes(start: int, end: int) -> int:
    start = max(start, 2)
    is_prime = bytearray([1]) * (end - start)
    for factor in range(2, isqrt(end) + 1):
        first = max(factor, -(-start // factor)) * factor
        is_prime[first - start :: factor] = bytes(len(range(first, end, factor)))
    return is_prime.count(1)


def report(driver: Any, status: dict[str, Any]) -> None:
    # While the agent restarts, pymesos raises these errors. The last two come when its own thread closes the connection
    # that this one uses. The agent recognizes a repeated update by its uuid.
    while True:
        try:
            driver.sendStatusUpdate(status)
            return
        except (OSError, HTTPException, RuntimeError, AttributeError, ValueError):
            time.sleep(0.5)


def run(driver: Any, task: dict[str, Any]) -> None:
    report(driver, {"task_id": task["task_id"], "state": "TASK_RUNNING"})
    start, end = map(int, decode_data(task["data"]).split())
    count = count_primes(start, end)
    print(f"{count} primes from {start} to {end}", flush=True)
    report(driver, {"task_id": task["task_id"], "state": "TASK_FINISHED", "data": encode_data(b"%d" % count)})


class PrimeExecutor(Executor):  # type: ignore[misc]
    def launchTask(self, driver: Any, task: dict[str, Any]) -> None:
        Thread(target=run, args=(driver, task), daemon=True).start()


MesosExecutorDriver(PrimeExecutor()).run()
