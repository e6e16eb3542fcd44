"""Uses the catalogue, keys, sessions and locks of platformd through python-consul."""

import json
import os
import sys
import threading
import urllib.request

import consul

client = consul.Consul(host="127.0.0.1", port=int(sys.argv[1]))


def request(method, path, body=None):
    """Sends a request to Marathon's API."""
    data = json.dumps(body).encode() if body is not None else None
    headers = {"Content-Type": "application/json"}
    target = urllib.request.Request(os.environ["PLATFORMD_URL"] + path, data, headers, method=method)
    return urllib.request.urlopen(target).read()


assert client.agent.self()["Config"]["Datacenter"] == "dc1"
assert client.status.leader() in client.status.peers()
_, services = client.catalog.services()
assert services == {"consul": [], "hello": []}, services
index, found = client.health.service("hello", passing=True)
(entry,) = found
assert entry["Service"]["Port"] > 0 and entry["Node"]["Node"] == "localhost", entry
assert [check["Status"] for check in entry["Checks"]] == ["passing", "passing"], entry
_, nodes = client.catalog.nodes()
assert client.catalog.node(nodes[0]["Node"])[1]["Services"], nodes
assert client.agent.service.register("hello", port=entry["Service"]["Port"])

# A blocking query returns as soon as the instance has to stop.
threading.Timer(0.5, request, ["PUT", "/v2/apps/hello?force=true", {"instances": 0}]).start()
next_index, found = client.health.service("hello", passing=True, index=index, wait="30s")
assert found == [] and int(next_index) > int(index), (index, next_index, found)
print("python-consul found the app, and learned about its end")

assert client.kv.put("shop/color", "blue")
index, entry = client.kv.get("shop/color")
assert entry["Value"] == b"blue", entry
assert client.kv.get("shop/none")[1] is None
assert not client.kv.put("shop/color", "red", cas=1)
session = client.session.create(name="test", ttl=10)
other = client.session.create(name="other", ttl=10)
assert client.kv.put("shop/lock", "held", acquire=session)
assert not client.kv.put("shop/lock", "stolen", acquire=other)
assert client.kv.put("shop/lock", "", release=session)
assert client.kv.put("shop/lock", "held", acquire=other)
assert client.session.destroy(session) and client.session.destroy(other)
assert client.kv.delete("shop/", recurse=True)
print("python-consul used keys, sessions and locks")
