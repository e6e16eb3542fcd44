"""Edits apps with the form of the web UI, and checks that only the edited part of the definition changes."""

import copy
import json

PROCESS = {
    "id": "/edit/process",
    "cmd": "\necho one\necho two\nexec sleep 1000",
    "user": "nobody",
    "env": {
        "PLAIN": " a=b ",
        "EMPTY": "",
        "LOOKS_LIKE_JSON": '{"secret":"s"}',
        "SECRET": {"secret": "s"},
        "KEY": {"kv": "edit/key"},
        "LINES": "one\nTWO=2\n",
        "RETURN": "a\rb",
    },
    "instances": 0,
    "cpus": 0.125,
    "mem": 48.5,
    "disk": 10,
    "gpus": 1,
    "resourceLimits": {"cpus": "unlimited", "mem": 128},
    "constraints": [["hostname", "UNIQUE"], ["rack", "LIKE", "r[12]"]],
    "placement": {"strategy": "binpack"},
    "role": "edit",
    "acceptedResourceRoles": ["*"],
    "container": {
        "type": "MESOS",
        "volumes": [
            {"containerPath": "data", "mode": "RW", "persistent": {"size": 5}},
            {"containerPath": "password", "secret": "s"},
            {"containerPath": "settings", "kv": "edit/key"},
        ],
    },
    "networks": [{"mode": "host"}],
    "portDefinitions": [{"port": 18001, "name": "a", "labels": {"x": "y"}}, {"port": 18002, "name": "b"}],
    "requirePorts": True,
    "fetch": [{"uri": "http://127.0.0.1:1/a.tgz", "extract": False, "destPath": "b.tgz"}],
    "secrets": {"s": {"source": "db"}},
    "healthChecks": [
        {"protocol": "COMMAND", "command": {"value": "true"}},
        {"protocol": "HTTPS", "path": "/a", "port": 18002, "intervalSeconds": 33},
        {"protocol": "TCP", "portIndex": 1},
    ],
    "readinessChecks": [{"name": "ready", "portName": "a", "path": "/ready"}],
    "dependencies": ["/hostile"],
    "upgradeStrategy": {"minimumHealthCapacity": 0.25, "maximumOverCapacity": 0, "drainSeconds": 7},
    "labels": {"text": "one\ntwo"},
    "backoffSeconds": 3,
    "backoffFactor": 1.5,
    "maxLaunchDelaySeconds": 77,
    "taskKillGracePeriodSeconds": 9,
    "killSelection": "OLDEST_FIRST",
    "priority": 3,
    "unreachableStrategy": "disabled",
    "residency": {"taskLostBehavior": "RELAUNCH_AFTER_TIMEOUT", "relaunchEscalationTimeoutSeconds": 99},
    "backup": {"before": "sync", "pauseSeconds": 20},
    "executor": "",
}
CONTAINER = {
    "id": "/edit/container",
    "args": ["a b", "c\nd"],
    "instances": 0,
    "tty": True,
    "completion": "allowed", "lifecycle": {"restart": "on-failure:3"},
    "container": {
        "type": "DOCKER",
        "docker": {"image": "web:1", "forcePullImage": True, "parameters": [{"key": "label", "value": "a=b"}]},
        "portMappings": [{"containerPort": 80, "hostPort": 0, "name": "http"}, {"containerPort": 53, "protocol": "udp"}],
    },
    "networks": [{"mode": "container/bridge"}],
    "healthChecks": [{"protocol": "MESOS_TCP", "portIndex": 0}],
}
# Fields that masters add, older names of other fields, and the containers of pods.
NOT_EDITED = {"version", "versionInfo", "tasksStaged", "tasksRunning", "tasksHealthy", "tasksUnhealthy", "deployments", "tasks",
              "lastTaskFailure", "taskStats", "readinessCheckResults", "ports", "uris", "containers"}
NEW_CHECK = object()
# App, label of the field, text to type, path of the only value that may change, and that value.
EDITS = [
    (PROCESS, "Environment", None, ["env", "NEW"], "x=y"),
    (PROCESS, "Command", "\necho three\nexec sleep 1000", ["cmd"], "\necho three\nexec sleep 1000"),
    (PROCESS, "CPUs", "0.5", ["cpus"], 0.5),
    (PROCESS, "Memory", "64", ["mem"], 64),
    (PROCESS, "Health check", "/b", ["healthChecks", 1, "path"], "/b"),
    (CONTAINER, "Image", "web:2", ["container", "docker", "image"], "web:2"),
    (CONTAINER, "Port", "81", ["container", "portMappings", 0, "containerPort"], 81),
    (CONTAINER, "Health check", "/new", ["healthChecks", 1], NEW_CHECK),
    (CONTAINER, "Instances", "1", ["instances"], 1),
]
DEPLOY = "//main//button[.='Deploy' and not(@disabled)]"


def edit_only_what_changed(browser, master, send):
    def definition(app):
        found = send("GET", f"{master}/v2/apps{app['id']}")["app"]
        return {name: value for name, value in found.items() if name not in NOT_EDITED}

    def open_form(app):
        browser.open(f"{master}/ui/#/apps")
        browser.wait("//main//h1[starts-with(., 'Apps')]")
        browser.open(f"{master}/ui/#/apps{app['id']}?tab=edit")
        browser.text("Nothing changed yet")

    def append_variable(line):
        field = browser.wait("//*[@id='field-env']")
        browser.call("POST", f"/element/{field}/value", {"text": f"\n{line}"})

    fields = set(send("GET", f"{master}/v2/openapi.json")["components"]["schemas"]["App"]["properties"])
    missing = fields - NOT_EDITED - set(PROCESS) - set(CONTAINER)
    assert not missing, f"no app of this test has {missing}"
    send("PUT", f"{master}/v1/kv/edit/key", "value")
    for app in [PROCESS, CONTAINER]:
        send("POST", f"{master}/v2/apps", app)

    for app, label, text, path, value in EDITS:
        expected = copy.deepcopy(definition(app))
        open_form(app)
        if text is None:
            append_variable("NEW=x=y")
        else:
            browser.fill(label, text)
        browser.click(DEPLOY)
        browser.wait("//main//h2[.='Your changes']", is_there=False)
        actual, parent = definition(app), expected
        for part in path[:-1]:
            parent = parent[part]
        if value is NEW_CHECK:
            assert actual["healthChecks"][-1]["path"] == text, actual["healthChecks"]
            parent.append(actual["healthChecks"][-1])
        else:
            parent[path[-1]] = value
        assert actual == expected, f"{label}: {actual} instead of {expected}"

    open_form(PROCESS)
    append_variable("second line of a value")
    browser.text("has a line without =")
    assert not browser.find(DEPLOY)

    # The master's answer arrives while the user reaches for a button.
    open_form(PROCESS)
    browser.text("would start now")
    top = "return document.querySelector('aside .buttons').offsetTop"
    tops = [browser.run(top), browser.run(f"document.querySelector('aside .outlook').textContent = ''; {top}")]
    assert tops[0] == tops[1], f"the preview moves the buttons: {tops}"

    open_form(PROCESS)
    append_variable("MINE=1")
    send("PATCH", f"{master}/v2/apps{PROCESS['id']}", {"env": {**definition(PROCESS)["env"], "THEIRS": "1"}})
    browser.text("Somebody else has changed env")
    assert not browser.find(DEPLOY)
    # The page of an app would ask for it again after its deletion, and log the 404.
    browser.open(f"{master}/ui/#/apps")
    browser.wait("//main//h1[starts-with(., 'Apps')]")
    for app in [PROCESS, CONTAINER]:
        send("DELETE", f"{master}/v2/apps{app['id']}?force=true")
    print("the form changes only what was edited")


def name_volumes_before_deletion(browser, master, send):
    container = {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 5}}]}
    send("POST", f"{master}/v2/apps", {"id": "/edit/db", "cmd": "sleep 1000", "cpus": 0.1, "mem": 32, "ports": [], "container": container})
    browser.open(f"{master}/ui/#/apps/edit/db")
    browser.wait("//main//tbody[tr[td='healthy']]")
    volume = send("GET", f"{master}/v1/volumes?app=/edit/db")["volumes"][0]
    named = f"//dialog//li[starts-with(., '{volume['id'][-8:]} on {volume['hostname']}')]"
    browser.open(f"{master}/ui/#/agents/{volume['agent']}")
    browser.text("1 of /edit/db. The persistent volumes are on this agent")
    browser.open(f"{master}/ui/#/apps/edit/db?tab=edit")
    browser.press("Delete app")
    browser.wait(named)
    browser.save("delete-volumes")
    browser.press("Cancel", within="//dialog")
    print("names the volumes that a change affects")


def accept_hazard(browser, master, send):
    app = {"id": "/edit/closed", "cmd": "sleep 1000", "instances": 0, "portDefinitions": [{"port": 0}]}
    url = f"{master}/v2/apps{app['id']}"
    send("POST", f"{master}/v2/apps", {**app, "labels": {"PLATFORMD_0_ALLOW_FROM": "192.0.2.0/24"}})
    browser.open(f"{master}/ui/#/apps{app['id']}?tab=edit&as=json")
    field = browser.wait("//main//textarea")
    browser.call("POST", f"/element/{field}/clear", {})
    browser.call("POST", f"/element/{field}/value", {"text": json.dumps({**app, "labels": {}})})
    browser.text("would start now")
    browser.click(DEPLOY)
    browser.wait("//dialog//li[contains(., 'of /edit/closed would lose its allow-list')]")
    browser.save("hazard")
    assert send("GET", url)["app"]["labels"]
    browser.press("Deploy anyway", within="//dialog")
    browser.wait("//main//h2[.='Your changes']", is_there=False)
    assert not send("GET", url)["app"]["labels"]
    print("shows a hazard, and accepts it only when asked to")
