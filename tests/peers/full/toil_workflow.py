"""A workflow for Toil: sums squares in six jobs, and adds their results in another."""

import os

from toil.common import Toil
from toil.job import Job

SIZE = {"cores": 0.5, "memory": "200M", "disk": "10M"}


def part(job, start):
    return sum(n * n for n in range(start, start + 100)), os.environ["MESOS_EXECUTOR_ID"]


def total(job, parts):
    return sum(value for value, _ in parts), len([executor for _, executor in parts if executor])


def split(job):
    parts = [job.addChildJobFn(part, start, **SIZE).rv() for start in range(0, 600, 100)]
    return job.addFollowOnJobFn(total, parts, **SIZE).rv()


if __name__ == "__main__":
    with Toil(Job.Runner.getDefaultArgumentParser().parse_args()) as toil:
        print("sum {} from {} jobs in executors".format(*toil.start(Job.wrapJobFn(split, **SIZE))))
