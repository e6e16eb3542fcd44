"""Uses Marathon's Python client and python-consul over HTTPS with scoped tokens. Arguments: a port, and a directory."""

import collections
import collections.abc
import contextlib
import logging
import pathlib
import queue
import socket
import ssl
import sys
import threading
import time

# The client's last release, of 2020, uses the name that Python 3.10 removed.
collections.Iterable = collections.abc.Iterable

import consul
from marathon import MarathonClient, MarathonHttpError
from marathon.models import MarathonApp

PORT, DIRECTORY = int(sys.argv[1]), pathlib.Path(sys.argv[2])
CA = str(DIRECTORY / "ca.pem")
DEPLOYER, VIEWER = ((DIRECTORY / f"{role}.token").read_text().strip() for role in ("deployer", "viewer"))

# Marathon's client logs each error that it raises.
logging.disable()


@contextlib.contextmanager
def refused(*statuses):
    try:
        yield
    except MarathonHttpError as error:
        assert error.status_code in statuses, error
    except consul.ACLPermissionDenied:
        assert 403 in statuses
    else:
        raise SystemExit(f"error: expected one of {statuses}")


def marathon(token):
    return MarathonClient(f"https://localhost:{PORT}", auth_token=token, verify=CA)


def container(app_id):
    """An app that a deployer may submit. Without instances, it needs no Docker."""
    definition = {"type": "DOCKER", "docker": {"image": "example"}}
    return MarathonApp(id=app_id, instances=0, container=definition, networks=[{"mode": "container/bridge"}])


def follow_events(found):
    # The client does not send `auth_token` for streams.
    client = MarathonClient(f"https://localhost:{PORT}", username="token", password=VIEWER, verify=CA)
    for event in client.event_stream(event_types=["api_post_event"]):
        found.put(event.app_definition["id"])


# The default from Python 3.13 on.
strict = ssl.create_default_context(cafile=CA)
strict.verify_flags |= ssl.VERIFY_X509_STRICT
for name in ("localhost", "127.0.0.1"):
    strict.wrap_socket(socket.create_connection(("127.0.0.1", PORT)), server_hostname=name).close()
print(f"Python {sys.version.split()[0]} accepted the certificate with strict verification")

deployer, viewer = marathon(DEPLOYER), marathon(VIEWER)
assert [app.id for app in viewer.list_apps()] == ["/shop/web"]
assert [task.app_id for task in viewer.list_tasks()] == ["/shop/web"]
events = queue.Queue()
threading.Thread(target=follow_events, args=(events,), daemon=True).start()
deployer.create_app("/shop/api", container("/shop/api"))
# The stream may have opened after the first change.
for attempt in range(100):
    deployer.update_app("/shop/api", MarathonApp(labels={"attempt": str(attempt)}), force=True)
    time.sleep(0.1)
    if not events.empty():
        break
assert events.get_nowait() == "/shop/api"
with refused(403):
    deployer.create_app("/bank/api", container("/bank/api"))
with refused(403):
    viewer.delete_app("/shop/api", force=True)
with refused(401):
    marathon(None).list_apps()
deployer.delete_app("/shop/api", force=True)
print("Marathon's client changed apps and followed events over HTTPS, only in its scope")

deployer, viewer, nobody = (
    consul.Consul("localhost", PORT, scheme="https", verify=CA, token=token) for token in (DEPLOYER, VIEWER, None)
)
assert deployer.kv.put("shop/color", "blue")
assert viewer.kv.get("shop/color")[1]["Value"] == b"blue"
assert viewer.kv.get("", keys=True)[1] == ["shop/color"]
services = set(viewer.catalog.services()[1]) - {"consul"}
assert services == {"shop-web"}, services
assert len(viewer.health.service("shop-web", passing=True)[1]) == 1
assert viewer.health.service("bank-web")[1] == []
with refused(403):
    deployer.kv.put("bank/pin", "0000")
with refused(403):
    viewer.kv.put("shop/color", "red")
with refused(403):
    nobody.kv.get("shop/color")
print("python-consul used keys and the catalog over HTTPS, only in its scope")
