"""Does with the Python client for Marathon what deployment scripts do. Arguments: a master's URL, and a free port."""

import collections
import collections.abc
import logging
import sys
import threading
import time
import urllib.request

# The client's last release, of 2020, uses the name that Python 3.10 removed.
collections.Iterable = collections.abc.Iterable

from marathon import MarathonClient, MarathonHttpError, NotFoundError
from marathon.models import MarathonApp, MarathonGroup, MarathonHealthCheck

SECONDS_MAX = 60

# It logs each deprecated field and each error that it raises.
logging.disable()
client = MarathonClient(sys.argv[1])
events = collections.Counter()


def count_events():
    for event in client.event_stream():
        events[event.event_type] += 1


def wait(what, check):
    deadline = time.monotonic() + SECONDS_MAX
    while not (found := check()):
        if time.monotonic() > deadline:
            raise SystemExit(f"error: timed out: {what}; events: {dict(events)}")
        time.sleep(0.1)
    return found


def running(app_id, instances):
    def find():
        app = client.get_app(app_id, embed_tasks=True)
        is_done = not app.deployments and app.tasks_running == instances == len(app.tasks)
        return is_done and sorted(task.id for task in app.tasks)
    return wait(f"{instances} tasks of {app_id}", find)


def sleeper(**fields):
    return MarathonApp(cmd="exec sleep 1000", cpus=0.1, mem=16, **fields)


def use_apps():
    check = MarathonHealthCheck(protocol="COMMAND", command="true", interval_seconds=1, delay_seconds=0)
    created = client.create_app("/client/web", sleeper(instances=2, labels={"team": "a"}, health_checks=[check]))
    assert created.id == "/client/web" and len(created.deployments) == 1, created
    before = running("/client/web", 2)
    assert [app.id for app in client.list_apps(embed_tasks=True, embed_task_stats=True)] == ["/client/web"]

    # A definition that is sent back as it was read restarts nothing.
    app = client.get_app("/client/web")
    for minimal in [True, False]:
        client.update_app(app.id, app, minimal=minimal)
        assert running(app.id, 2) == before, "sending the definition back restarted tasks"

    client.scale_app("/client/web", delta=1)
    assert set(before) < set(running("/client/web", 3))
    client.update_app("/client/web", MarathonApp(env={"A": "b"}))
    assert not set(before) & set(running("/client/web", 3))
    versions = client.list_versions("/client/web")
    first = client.get_version("/client/web", versions[-1])
    assert first.instances == 2 and not first.env, first
    client.rollback_app("/client/web", versions[-1])
    restored = running("/client/web", 2)

    client.restart_app("/client/web")
    restarted = running("/client/web", 2)
    assert not set(restored) & set(restarted)
    killed = client.kill_task("/client/web", restarted[0])
    assert killed.id == restarted[0], killed
    wait("the killed task is replaced", lambda: restarted[0] not in running("/client/web", 2))
    assert len(client.kill_tasks("/client/web", scale=False)) == 2
    wait("all tasks are replaced", lambda: restarted[1] not in running("/client/web", 2))
    client.kill_given_tasks([running("/client/web", 2)[0]], scale=True)
    running("/client/web", 1)
    assert {task.app_id for task in client.list_tasks()} == {"/client/web"}
    assert len(client.list_endpoints()) == 1


def use_groups():
    client.create_group(MarathonGroup(id="/client/more", apps=[sleeper(id="a", instances=1)]))
    before = running("/client/more/a", 1)
    group = next(group for group in client.list_groups() if group.id == "/client").groups[0]
    assert group.id == "/client/more", group
    client.update_group(group.id, group)
    assert running("/client/more/a", 1) == before, "sending the group back restarted tasks"
    client.delete_group("/client/more")
    wait("the group is gone", lambda: [app.id for app in client.list_apps()] == ["/client/web"])
    wait("its deployment has finished", lambda: not client.list_deployments())


def use_queue_and_deployments():
    client.create_app("/client/huge", MarathonApp(cmd="x", cpus=1000, mem=16, instances=1))
    item = wait("the app is in the queue", client.list_queue)[0]
    assert item.app.id == "/client/huge" and item.count == 1, item
    deployment = client.list_deployments()[0]
    assert deployment.affected_apps == ["/client/huge"], deployment
    try:
        client.update_app("/client/huge", MarathonApp(cpus=1))
        raise SystemExit("error: the app is not locked")
    except MarathonHttpError as error:
        assert error.status_code == 409 and "locked" in error.error_message, error
    client.delete_deployment(deployment.id, force=True)
    client.delete_app("/client/huge")
    wait("the app is gone", lambda: not client.list_queue())


def send_requests(port, results, done):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while not done.wait(0.02):
        try:
            with opener.open(f"http://127.0.0.1:{port}/", timeout=SECONDS_MAX) as response:
                results.append(response.status)
        except OSError as error:
            results.append(repr(error))


def release_by_polling():
    port, results, done = int(sys.argv[2]), [], threading.Event()
    server = "exec python3 -m http.server --bind $HOST $PORT0"
    check = MarathonHealthCheck(protocol="HTTP", path="/", port_index=0, interval_seconds=1)

    def release(command, seconds):
        app = MarathonApp(cmd=command, cpus=0.1, mem=64, instances=1, ports=[port], health_checks=[check])
        deployment = client.update_app("/client/polled", app)["deploymentId"]
        deadline = time.monotonic() + seconds
        while deployment in [it.id for it in client.list_deployments()]:
            if time.monotonic() > deadline:
                return deployment
            time.sleep(0.1)
        return None

    assert release(f"true; {server}", SECONDS_MAX) is None
    load = threading.Thread(target=send_requests, args=(port, results, done), daemon=True)
    load.start()
    wait("the first response", lambda: 200 in results)
    first = results.index(200)
    assert release(server, SECONDS_MAX) is None
    tasks = running("/client/polled", 1)
    failed = release("exit 1", 1)
    wait("the rollback", lambda: client.get_app("/client/polled").cmd == server)
    wait("only the failed deployment is left", lambda: [it.id for it in client.list_deployments()] == [failed])
    assert [it.id for it in client.get_app("/client/polled").deployments] == [failed]
    assert client.delete_deployment(failed)["deploymentId"] != failed
    assert running("/client/polled", 1) == tasks and not client.list_deployments()
    done.set()
    load.join()
    assert set(results[first:]) == {200}, results
    print(f"polling has passed a good release and failed a crashing one; none of {len(results) - first} requests was lost")
    client.delete_app("/client/polled")


def main():
    threading.Thread(target=count_events, daemon=True).start()
    wait("the event stream", lambda: events["event_stream_attached"])
    info = client.get_info()
    assert info.name == "marathon" and info.elected, info
    assert client.get_leader()["leader"] == info.leader
    assert b"pong" in client.ping() and "gauges" in client.get_metrics()
    use_apps()
    use_groups()
    use_queue_and_deployments()
    release_by_polling()
    client.delete_app("/client/web")
    try:
        client.get_app("/client/web")
        raise SystemExit("error: the app still exists")
    except NotFoundError as error:
        assert "/client/web" in error.error_message, error
    expected = ["api_post_event", "status_update_event", "deployment_info", "deployment_success", "app_terminated_event",
                "health_status_changed_event", "group_change_success"]
    wait("all types of events", lambda: all(events[name] for name in expected))
    print(f"the Python client works; it has read {sum(events.values())} events")


main()
