"""Uses the pages of the web UI that browser.py leaves out, and saves each in light, in dark and at the width of a phone.

Arguments: chromedriver's URL, a master's URL, a directory for screenshots, one for downloads, and a free port.
"""

import base64
import contextlib
import json
import pathlib
import sys
import threading
import time
import urllib.request

from browser import SECONDS_MAX, Browser, send
from browser_login import expect_download

HOSTILE = "<img src=x onerror=document.title='broken'>"
SAMPLE_APP = f"exec {sys.executable} -B {pathlib.Path(__file__).with_name('sample_app.py').resolve()}"
SMALL = {"cpus": 0.1, "mem": 64}
LOOKS = {"dark": (1440, 900), "phone": (390, 844), "light": (1440, 900)}


class Pages(Browser):
    def __init__(self, driver, master, screenshots):
        super().__init__(driver, screenshots)
        self.master = master

    def go(self, page):
        self.open(f"{self.master}/ui/#/{page}")

    def api(self, method, path, body=None):
        return send(method, self.master + path, body)

    def choose(self, label, text):
        self.click(f"//select[@id=//label[.={json.dumps(label)}]/@for]/option[starts-with(., {json.dumps(text)})]")

    def confirm(self, label):
        self.press(label, within="//dialog//footer")
        self.wait("//dialog//h2", is_there=False)

    def look(self, name):
        for look, (width, height) in LOOKS.items():
            self.resize(width, height)
            self.use_theme("dark" if look == "dark" else "light")
            self.call("POST", "/execute/async", {"script": "requestAnimationFrame(() => setTimeout(arguments[0]))", "args": []})
            self.save(f"{look}-{name}")
            used = self.run("return Math.max(...[...document.querySelectorAll('html, main')].map((it) => it.scrollWidth))")
            assert used <= width, f"{name} is {used} px wide on a screen of {width} px"
        assert not self.run("return document.querySelector('img')") and self.call("GET", "/title") != "broken", name


def until(what, condition):
    deadline = time.monotonic() + SECONDS_MAX
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)
    return result


def send_requests(port):
    while True:
        with contextlib.suppress(OSError):
            urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5).close()
        time.sleep(0.04)


def start_apps(pages, port):
    check = {"protocol": "HTTP", "path": "/health", "intervalSeconds": 2}
    web = {"cmd": SAMPLE_APP, "instances": 2, "portDefinitions": [{"port": port}], "healthChecks": [check]}
    strategy = {"minReadySeconds": 0, "canary": {"share": 50}}
    pages.api("PUT", "/v2/apps/shop/web", {**SMALL, **web, "upgradeStrategy": strategy})
    chatter = f'echo "{HOSTILE}"; for n in 1 2 3 4 5 6; do echo "line $n"; sleep 0.3; done; printf "ERROR \\033[1;32mgave\\033[0m up\\n"; exec sleep 1000'
    pages.api("PUT", "/v2/apps/shop/worker", {**SMALL, "cmd": chatter, "instances": 2, "upgradeStrategy": {"minReadySeconds": 1}})
    # Earlier requests would get 503, and count as errors of the app.
    until("healthy instances", lambda: pages.api("GET", "/v2/apps/shop/web")["app"]["tasksHealthy"] == 2)
    threading.Thread(target=send_requests, args=[port], daemon=True).start()


def use_keys(pages, downloads):
    value = lambda key: base64.b64decode(pages.api("GET", f"/v1/kv/{key}")[0]["Value"]).decode()
    pages.go("keys")
    pages.text("No keys yet")
    pages.press("New key")
    pages.fill("Key", "shop/settings.yml")
    pages.fill("Value", f"\ncache: 64\nname: {HOSTILE}\n")
    pages.confirm("Save")
    pages.wait("//main//pre[contains(., 'cache: 64')]")
    assert value("shop/settings.yml") == f"\ncache: 64\nname: {HOSTILE}\n"
    expect_download(pages, downloads / "settings.yml", "cache: 64")

    pages.press("Edit")
    pages.fill("Value", "mine")
    pages.api("PUT", "/v1/kv/shop/settings.yml?flags=7", "theirs")
    pages.press("Save", within="//dialog")
    pages.wait("//dialog//*[@role='alert'][contains(., 'Somebody else')]")
    assert value("shop/settings.yml") == '"theirs"'
    pages.press("Cancel", within="//dialog")
    pages.wait("//main//pre[contains(., 'theirs')]")
    pages.press("Edit")
    pages.fill("Value", "cache: 128\nretries: 3")
    pages.confirm("Save")
    assert value("shop/settings.yml") == "cache: 128\nretries: 3"
    assert pages.api("GET", "/v1/kv/shop/settings.yml")[0]["Flags"] == 7

    keys = {"shop/db/url": b"postgres://db1", f"shop/{HOSTILE}?#%": b"odd", "shop/logo": b"\xff\x00"}
    pages.api("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(it).decode()}} for key, it in keys.items()])
    pages.go("keys")
    pages.press("shop/")
    pages.press("settings.yml")
    pages.text("retries: 3")
    pages.look("keys")
    pages.press("logo")
    pages.text("The value is not plain text")
    assert not pages.find("//main//button[.='Edit']")
    pages.press("<img")
    pages.wait("//main//pre[.='odd']")
    pages.press("Delete")
    pages.confirm("Delete key")
    assert pages.api("GET", "/v1/kv/shop/?keys") == ["shop/db/url", "shop/logo", "shop/settings.yml"]
    print("creates, edits and deletes keys, and overwrites no change of others")


def use_flags(pages):
    pages.go("keys")
    pages.press("Feature flags")
    pages.press("New flag")
    pages.fill("Name", "new-checkout")
    pages.choose("Type", "On for a share")
    pages.fill("Value", "250")
    pages.fill("Description", HOSTILE)
    pages.press("Save", within="//dialog")
    pages.wait("//dialog//*[@role='alert'][starts-with(., 'Value')]")
    pages.fill("Value", "25")
    pages.confirm("Save")
    pages.text("on for 25% of users")
    pages.press("Change")
    pages.choose("Type", "On or off")
    pages.choose("State", "On")
    pages.confirm("Save")
    pages.wait("//main//section//tbody[count(tr)=2]")
    assert pages.api("GET", "/v1/flags")["flags"]["new-checkout"] == {"type": "bool", "value": True, "description": HOSTILE}
    pages.look("flags")
    pages.press("Delete")
    pages.confirm("Delete flag")
    pages.text("No feature flags yet")
    print("creates, changes and deletes a flag")


def create_job(pages):
    pages.go("jobs")
    pages.press("New job")
    pages.fill("Name", "shop.backup")
    pages.fill("Command", "echo no space left; exit 3")
    pages.fill("Schedule", "at night")
    pages.press("Create job", within="//dialog")
    pages.wait("//dialog//*[label='Schedule']/*[@role='alert'][contains(., 'at night')]")
    pages.look("new-job")
    pages.fill("Schedule", "30 2 * * *")
    pages.fill("Time zone", "Europe/Vienna")
    pages.choose("If a run has not ended", "Skip")
    pages.confirm("Create job")
    [schedule] = pages.api("GET", "/v1/jobs/shop.backup/schedules")
    assert (schedule["cron"], schedule["timezone"], schedule["concurrencyPolicy"]) == ("30 2 * * *", "Europe/Vienna", "FORBID")
    pages.press("Run now")
    pages.confirm("Run")
    pages.wait("//main//section//span[@class='problem'][.='failed']")
    print("creates a job with the form")


def read_logs(pages, downloads):
    shown = lambda: pages.run("return [...document.querySelectorAll('.lines > :not([hidden])')]"
                              ".map((it) => [it.firstChild.title, ...[...it.children].slice(1).map((part) => part.textContent)])")
    pages.go("apps/shop/worker?tab=logs")
    pages.text("Shows 16 lines")
    lines = shown()
    assert [at for at, _, _ in lines] == sorted(at for at, _, _ in lines) and all(at for at, _, _ in lines), lines
    instances = sorted({instance for _, instance, _ in lines})
    assert [len(it) for it in instances] == [8, 8], lines
    pages.wait("//main//*[@class='error'][span='ERROR gave up']")
    pages.wait("//main//span[@class='ansi-green ansi-bold'][.='gave']")
    pages.call("POST", f"/element/{pages.wait('//main//input')}/value", {"text": "LINE 3"})
    pages.text("2 of 16 lines")
    assert [text for _, _, text in shown()] == ["line 3"] * 2
    pages.press("All instances")
    pages.go("apps/shop/worker?tab=logs&q=e")
    pages.text("16 of 16 lines")
    pages.look("logs")
    expect_download(pages, downloads / "shop_worker.log", f"{instances[1]} | ")
    pages.press(instances[0])
    pages.text("8 of 8 lines")
    assert {instance for _, instance, _ in shown()} == {instances[0]}
    print("merges the output of instances by time, searches and downloads it")


def use_volumes(pages):
    container = {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]}
    app = {**SMALL, "id": "/shop/db", "cmd": "echo started >>data/log; wc -l data/log; exec sleep 1000", "container": container}
    output = lambda: urllib.request.urlopen(f"{pages.master}/v1/apps/shop/db/logs", timeout=SECONDS_MAX).read().decode()
    pages.go("volumes")
    pages.api("POST", "/v2/apps", {**app, "instances": 2})
    pages.wait("//main//td[.='in use']")
    until("two starts", lambda: pages.api("GET", "/v2/apps/shop/db")["app"]["tasksRunning"] and output().count("1 data/log") == 2)
    pages.api("DELETE", "/v2/apps/shop/db?force=true")
    pages.wait("//main//tbody[count(tr/td[starts-with(., 'deleted')])=2]")
    # With two earlier volumes for one instance, the app waits for a choice.
    pages.api("POST", "/v2/apps?force=true", app)
    pages.press("Restore")
    pages.confirm("Restore")
    pages.wait("//main//td[.='in use']")
    pages.look("volumes")
    pages.press("Restore")
    pages.choose("Use it for", "Replace")
    pages.confirm("Restore")
    pages.wait("//main//tbody[tr/td='in use'][tr/td[contains(., 'kept for')]]")
    pages.go("apps/shop/db?tab=logs&tasks=all")
    pages.text("2 data/log")
    pages.go("volumes")
    pages.press("Purge")
    pages.confirm("Purge")
    pages.wait("//main//tbody[count(tr)=1][tr/td='in use']")
    print("restores and purges volumes")


def read_hosts(pages):
    [host] = pages.api("GET", "/v1/hosts?app=/shop/web")["hosts"]
    pages.api("PUT", "/v2/apps/shop/admin", {**SMALL, "cmd": "true", "instances": 0, "labels": {"PLATFORMD_0_HOST": "admin.localhost"}})
    pages.go("hosts")
    pages.wait(f"//main//td//a[@href='{host['url']}']")
    pages.wait("//main//*[@class='problem'][contains(., 'no instance is ready')]")
    pages.look("hosts")
    pages.press("/shop/web")
    pages.wait(f"//main//dl/div[dt='URL']//a[@href='{host['url']}']")
    pages.wait("//main//dl/div[dt='Command']/dd[contains(., 'sample_app.py')]")
    image = "registry.example.com/shop/images-with-a-long-name/cache:1.2.3"
    pages.api("PUT", "/v2/apps/shop/cache", {**SMALL, "instances": 0, "container": {"type": "DOCKER", "docker": {"image": image}}})
    pages.go("apps/shop/cache")
    pages.wait(f"//main//dl/div[dt='Image'][dd='{image}']")
    pages.look("image")
    pages.resize(390, 844)
    pages.press("More", within="//nav")
    pages.save("phone-more")
    pages.press("Volumes", within="//dialog")
    pages.wait("//main//h1[.='Volumes']")
    pages.resize(1440, 900)
    print("lists host names, also in the header of their app")


def read_graphs(pages):
    pages.go("apps/shop/web?tab=graphs&range=recent")
    for title in ["Requests per second", "Response time", "CPUs", "Memory"]:
        pages.wait(f"//main//figcaption[h3='{title}'][span/b != '–']")
    until("a line", lambda: pages.run("return document.querySelector('.graphs .series').getAttribute('d').includes('L')"))
    pages.text("Created: /shop/web")
    print("draws graphs")


def watch_bad_canary(pages):
    strategy = {"minReadySeconds": 0, "canary": {"share": 50}, "autoRollback": False}
    pages.api("PUT", "/v2/apps/shop/web", {"env": {"FAIL": "1"}, "upgradeStrategy": strategy})
    pages.go("apps/shop/web")
    pages.wait("//main//section[contains(@class, 'new')]//div[dt='Failed']/dd[@class='problem']")
    pages.wait("//main//section[contains(@class, 'old')]//div[dt='Failed']/dd[starts-with(., '0 of ')]")
    pages.wait("//main//footer/*[@class='problem'][starts-with(., 'The new version failed')]")
    pages.wait("//main//dl[contains(@class, 'usage')]/div[dt='Failed']/dd[@class='problem']")
    pages.look("canary")
    pages.go("overview")
    pages.wait("//main//*[@class='problems']//div[b='/shop/web'][contains(., 'requests')]")
    pages.wait("//main//*[@class='problems']//div[b='shop.backup']")
    until("the list of the server", lambda: pages.run("return document.querySelectorAll('.problems li').length")
          == sum(not it.get("isTransient") for it in pages.api("GET", "/v1/status")["problems"]))
    pages.look("overview")
    pages.press("Cancel")
    pages.confirm("Roll back")
    pages.go("apps/shop/web?tab=graphs&range=recent")
    pages.text("Rollback: /shop/web")
    pages.look("graphs")
    print("shows the failed requests of each version, and what the server says needs attention")


def retry_without_migration(pages):
    def release(number, exit_code):
        migrate = {"id": "migrate", "cmd": f"exit {exit_code}", "completion": "required", "upgradeStrategy": {"maxAttempts": 1}}
        web = {"id": "web", "cmd": f"exec sleep 100{number}", "dependencies": ["migrate"], "upgradeStrategy": {"minReadySeconds": 0}}
        pages.api("POST", "/v1/definitions", {"definitions": [{"id": "/blog", "apps": [{**SMALL, **app} for app in (migrate, web)]}]})
        until("its end", lambda: not any("/blog/web" in it["affectedApps"] for it in pages.api("GET", "/v2/deployments")))

    release(1, 0)
    release(2, 1)
    for page, steps in {"": ["Try again"], "?tab=versions": ["//main//ol/li[2]/button", "Roll back to"]}.items():
        pages.go(f"apps/blog/web{page}")
        for step in steps:
            pages.click(step) if step.startswith("//") else pages.press(step)
        pages.press("Roll back", within="//dialog//footer")
        pages.wait("//dialog//*[@role='alert'][contains(., 'its migration /blog/migrate that has not succeeded')]")
        pages.confirm("Cancel")
    assert pages.api("GET", "/v2/apps/blog/web")["app"]["cmd"] == "exec sleep 1001"
    print("starts no version whose migration has failed")


def undo_release(pages):
    def release(number, **fields):
        volume = {"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}
        db = {"id": "db", "cmd": f"exec sleep 200{number}", "container": {"type": "MESOS", "volumes": [volume]}}
        web = {"id": "web", "cmd": f"exec sleep 100{number}", "dependencies": ["db"], **fields}
        pages.api("POST", "/v1/definitions", {"definitions": [{"id": "/wiki", "apps": [{**SMALL, **app} for app in (db, web)]}]})

    def step():
        return next((it["currentStep"] for it in pages.api("GET", "/v2/deployments") if "/wiki/web" in it["affectedApps"]), None)

    release(1)
    until("its end", lambda: step() is None)
    release(2, constraints=[["hostname", "IS", "nowhere"]])
    until("the database's upgrade", lambda: step() == 2)
    pages.go("apps/wiki/web")
    pages.click("//main//button[@data-do='cancelDeployment']")
    pages.confirm("Roll back")
    commands = [pages.api("GET", f"/v2/apps/wiki/{app}")["app"]["cmd"] for app in ("db", "web")]
    assert commands == ["exec sleep 2002", "exec sleep 1001"], commands
    print("undoes a release without taking back its database")


def autoscale(pages):
    pages.go("apps/shop/worker")
    pages.wait("//main//tbody[count(tr[td='not listening'])=2]")
    pages.press("Autoscale")
    pages.fill("Maximum instances", "1")
    pages.press("Save", within="//dialog")
    pages.wait("//dialog//*[@role='alert']")
    pages.fill("Maximum instances", "5")
    pages.look("autoscale")
    pages.confirm("Save")
    pages.text("Autoscaling from 2 to 5 instances")
    assert pages.api("GET", "/v1/autoscaling")["apps"][0]["policy"]["cpuPercent"] == 70
    pages.look("autoscaling")
    pages.press("Turn off")
    pages.confirm("Turn off")
    pages.text("Autoscaling from", is_there=False)
    print("shows instances that do not listen, and turns autoscaling on and off")


def use_quotas(pages):
    pages.go("quotas")
    pages.press("New quota")
    pages.fill("Role", "shop")
    pages.fill("CPUs", "2.5")
    pages.fill("Memory in MB", "2048")
    pages.confirm("Save")
    pages.wait("//main//tr[th='shop'][td[contains(., '/ 2.5')]]")
    assert pages.api("GET", "/v1/quotas")["quotas"][0]["limits"] == {"cpus": 2.5, "mem": 2048}
    pages.look("quotas")
    pages.press("Delete")
    pages.confirm("Delete quota")
    pages.text("No quotas yet")
    print("sets and deletes a quota")


def launch_tasks(master):
    """Subscribes a framework that starts a task that runs and one that fails. Returns its stream of events."""
    def call(body, headers):
        headers = {"Content-Type": "application/json", "Accept": "application/json", **headers}
        return urllib.request.urlopen(urllib.request.Request(f"{master}/api/v1/scheduler", json.dumps(body).encode(), headers), timeout=SECONDS_MAX)

    info = {"user": "", "name": f"spread {HOSTILE}", "failover_timeout": 600, "webui_url": "javascript:document.title='broken'"}
    stream = call({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}, {})
    while (event := json.loads(stream.read(int(stream.readline()))))["type"] != "OFFERS":
        pass
    [offer] = event["offers"]["offers"]
    resources = [{"name": name, "type": "SCALAR", "scalar": {"value": value}} for name, value in SMALL.items()]
    tasks = [{"name": name, "task_id": {"value": name}, "agent_id": offer["agent_id"], "resources": resources, "command": {"value": command}}
             for name, command in {"part-1": "echo computing; exec sleep 1000", "part-2": "exit 3"}.items()]
    accept = {"offer_ids": [offer["id"]], "operations": [{"type": "LAUNCH", "launch": {"task_infos": tasks}}]}
    call({"type": "ACCEPT", "framework_id": offer["framework_id"], "accept": accept}, {"Mesos-Stream-Id": stream.headers["Mesos-Stream-Id"]}).close()
    return stream


def use_frameworks(pages):
    with launch_tasks(pages.master):
        pages.go("frameworks")
        pages.wait("//main//td[.='connected']")
        pages.look("frameworks")
        pages.press("spread")
        pages.wait("//main//tr[contains(th, 'part-2')]//*[@class='problem'][.='failed']")
        pages.wait("//main//tr[contains(th, 'part-1')]//span[.='running']")
        assert not pages.find("//main//a[starts-with(@href, 'javascript')]")
        pages.look("framework")
        pages.press("Output", within="//main//tr[contains(th, 'part-1')]")
        pages.wait("//dialog//pre[contains(., 'computing')]")
        pages.press("Close", within="//dialog")
        pages.press("Tear down")
        pages.confirm("Tear down")
        pages.wait("//main//*[@class='status'][.='removed']")
    print("shows the tasks of a framework, and tears it down")


def switch_datacenters(pages):
    pages.api("PUT", "/v2/apps/remote?dc=dc2", {**SMALL, "cmd": "echo hello from $PLATFORMD_DATACENTER; exec sleep 1000", "ports": []})
    pages.go("cluster")
    pages.wait("//main//tr[contains(th, 'dc2')][td='reachable']")
    pages.look("datacenters")
    pages.go("apps")
    pages.click("//nav//option[.='dc2']")
    pages.press("remote")
    pages.press("Logs")
    pages.text("hello from dc2")
    pages.press("Scale")
    pages.wait("//dialog//code[starts-with(., 'PLATFORMD_DC=dc2 platformd scale')]")
    pages.fill("Instances", "2")
    pages.look("other-datacenter")
    pages.confirm("Scale")
    assert pages.api("GET", "/v2/apps/remote?dc=dc2")["app"]["instances"] == 2
    expect_no_errors(pages)

    pages.api("POST", "/v1/datacenters/dc2/disconnect")
    pages.call("POST", "/refresh", {})
    pages.text("No connection to dc2")
    assert not any(pages.run("return [...document.querySelectorAll('nav .count')].map((it) => it.textContent)"))
    pages.look("unreachable-datacenter")
    pages.click("//nav//option[.='dc1']")
    pages.text("worker")
    print("switches to another datacenter, and back while that is unreachable")


def expect_no_errors(pages):
    # Forms are sent with wrong values, and a deleted key is missing.
    expected = ["status of 422", "/v1/kv/"]
    if errors := [it for it in pages.errors() if not any(part in it for part in expected)]:
        raise SystemExit("error: the browser reports:\n" + "\n".join(errors[:20]))


def main():
    driver, master, screenshots, downloads, port = sys.argv[1:]
    pages, downloads = Pages(driver, master, screenshots), pathlib.Path(downloads)
    try:
        pages.devtools("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(downloads)})
        start_apps(pages, int(port))
        use_keys(pages, downloads)
        use_flags(pages)
        create_job(pages)
        read_logs(pages, downloads)
        use_volumes(pages)
        read_hosts(pages)
        use_quotas(pages)
        use_frameworks(pages)
        autoscale(pages)
        read_graphs(pages)
        watch_bad_canary(pages)
        retry_without_migration(pages)
        undo_release(pages)
        switch_datacenters(pages)
    finally:
        pages.call("DELETE", "")


if __name__ == "__main__":
    main()
