"""A framework that speaks protobuf. It subscribes at the leader, and sends its other calls to a standby.

Mesos' Python package has the classes of all messages but Call and Event, which are put together here.
Usage: mesos_protobuf.py PLATFORMD HOST:PORT...
"""

import getpass
import http.client
import http.server
import json
import subprocess
import sys
import threading

from google.protobuf import empty_pb2
from google.protobuf.internal.encoder import _VarintBytes as varint
from mesos.interface import mesos_pb2 as mesos

PROTOBUF = "application/x-protobuf"
# The type of each call and event, and the number of its field.
SUBSCRIBE, TEARDOWN, ACCEPT, KILL, ACKNOWLEDGE = (1, 3), (2, None), (3, 4), (6, 6), (8, 8)
SUBSCRIBED, OFFERS, UPDATE = (1, 2), (2, 3), (4, 5)


def field(number, value):
    data = value if isinstance(value, bytes) else value.SerializeToString()
    return varint(number << 3 | 2) + varint(len(data)) + data


def values(data, number):
    return [it.data for it in empty_pb2.Empty.FromString(data).UnknownFields() if it.field_number == number]


def parse(kind, data):
    message = kind.FromString(data)
    assert message.IsInitialized() and not message.UnknownFields(), message
    return message


def post(address, kind, body, framework=None, stream=None):
    call = (field(1, framework) if framework else b"") + varint(2 << 3) + varint(kind[0])
    headers = {"Content-Type": PROTOBUF, "Accept": PROTOBUF, "Accept-Encoding": "gzip"}
    connection = http.client.HTTPConnection(address, timeout=120)
    headers |= {"Mesos-Stream-Id": stream} if stream else {}
    connection.request("POST", "/api/v1/scheduler", call + (field(kind[1], body) if kind[1] else b""), headers)
    return connection.getresponse()


class Framework:
    def __init__(self, addresses):
        info = mesos.FrameworkInfo(name="protobuf", user=getpass.getuser(), roles=["batch"])
        for capability in (info.Capability.MULTI_ROLE, info.Capability.TASK_KILLING_STATE):
            info.capabilities.add(type=capability)
        connection = http.client.HTTPConnection(addresses[0])
        connection.request("GET", "/redirect")
        leader = connection.getresponse().headers["Location"].removeprefix("//")
        self.standby = next(address for address in addresses if address != leader)
        redirect = post(self.standby, SUBSCRIBE, field(1, info))
        assert (redirect.status, redirect.headers["Location"]) == (307, f"//{leader}/api/v1/scheduler")
        self.stream = post(leader, SUBSCRIBE, field(1, info))
        assert (self.stream.status, self.stream.headers["Content-Type"], self.stream.chunked) == (200, PROTOBUF, True)
        subscribed = self.next(SUBSCRIBED)
        self.id = parse(mesos.FrameworkID, values(subscribed, 1)[0])
        assert parse(mesos.MasterInfo, values(subscribed, 3)[0]).version == "1.11.0"
        self.updates = {}

    def next(self, kind):
        while True:
            event = self.stream.read(int(self.stream.readline()))
            if values(event, 1) == [kind[0]]:
                return values(event, kind[1])[0]

    def call(self, kind, body=b""):
        response = post(self.standby, kind, body, self.id, self.stream.headers["Mesos-Stream-Id"])
        assert response.status == 202, response.read()

    def wait_for(self, task, is_wanted):
        while not (found := [status for status in self.updates.get(task, []) if is_wanted(status)]):
            status = parse(mesos.TaskStatus, values(self.next(UPDATE), 1)[0])
            self.updates.setdefault(status.task_id.value, []).append(status)
            assert status.state != mesos.TASK_ERROR, status
            self.call(ACKNOWLEDGE, field(1, status.slave_id) + field(2, status.task_id) + field(3, status.uuid))
        return found[0]


def new_task(offer, name, command):
    task = mesos.TaskInfo(name=name, task_id=mesos.TaskID(value=name), slave_id=offer.slave_id)
    for resource in offer.resources:
        if resource.name in ("cpus", "mem"):
            task.resources.append(resource)
            task.resources[-1].scalar.value /= 4
    task.command.value = command
    return task


def main():
    platformd, addresses = sys.argv[1], sys.argv[2:]
    framework = Framework(addresses)
    offer = parse(mesos.Offer, values(framework.next(OFFERS), 1)[0])
    assert (offer.framework_id, offer.allocation_info.role) == (framework.id, "batch")

    failing = new_task(offer, "failing", 'echo "$GREETING $MESOS_TASK_ID"; head -c 20 "$MESOS_SANDBOX/input"; exit 3')
    failing.command.environment.variables.add(name="GREETING", value="hello from")
    files = http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=files.handle_request, daemon=True).start()
    failing.command.uris.add(value=f"http://127.0.0.1:{files.server_port}/tests/peers/full/mesos_protobuf.py", output_file="input")
    # Unless KILL shortens its grace period, it finishes by itself.
    checked = new_task(offer, "checked", "trap '' TERM; touch up; sleep 100; echo late")
    checked.kill_policy.grace_period.nanoseconds = 1000 * 10**9
    check = checked.health_check
    check.type, check.command.value, check.delay_seconds, check.interval_seconds = check.COMMAND, "test -e up", 0, 1
    launch = mesos.Offer.Operation(type=mesos.Offer.Operation.LAUNCH)
    launch.launch.task_infos.extend([failing, checked])
    framework.call(ACCEPT, field(1, offer.id) + field(2, launch) + field(3, mesos.Filters(refuse_seconds=60)))

    assert framework.wait_for("failing", lambda it: it.state == mesos.TASK_FAILED).message == "Command exited with status 3"
    framework.wait_for("checked", lambda it: it.healthy)
    connection = http.client.HTTPConnection(framework.standby)
    connection.request("GET", "/v1/frameworks/protobuf")
    shown = json.load(connection.getresponse())
    output = subprocess.check_output([platformd, "logs", shown["endedTasks"][0]["task"]], text=True)
    assert 'hello from failing\n"""A framework that' in output, output
    assert shown["framework"]["owner"] in subprocess.check_output([platformd, "top", "-o", "json"], text=True)

    policy = mesos.KillPolicy(grace_period=mesos.DurationInfo(nanoseconds=10**8))
    framework.call(KILL, field(1, checked.task_id) + field(3, policy))
    framework.wait_for("checked", lambda it: it.state == mesos.TASK_KILLED)
    assert framework.updates["checked"][-2].state == mesos.TASK_KILLING
    assert "late" not in subprocess.check_output([platformd, "logs", shown["tasks"][0]["task"]], text=True)
    framework.call(TEARDOWN)
    framework.stream.read()
    print("a framework with Mesos' protobuf classes ran, checked and killed tasks through a standby")


main()
