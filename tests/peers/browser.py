"""Deploys an app with the web UI, watches it run, breaks it, reads why, and rolls back.

Arguments: chromedriver's URL, a master's URL, and a directory for screenshots.
"""

import base64
import json
import pathlib
import sys
import time
import urllib.error
import urllib.request

from browser_edit import accept_hazard, edit_only_what_changed, name_volumes_before_deletion

ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
SECONDS_MAX = 60
# The state beside the name of the app, and a table of three healthy instances.
HEALTHY = "//h1[.='web']/following-sibling::*"
RUNNING = "//main//tbody[count(tr)=3 and count(tr[td='healthy'])=3]"

# Cancels the next click if it lands beside the element. Answers that arrive move elements after the driver has aimed.
AIM = """
if (!('aim' in window)) addEventListener('click', (event) => {
    if (!event.isTrusted || !window.aim) return;
    if (window.aim.contains(event.target)) { window.aim = null; return; }
    event.preventDefault();
    event.stopImmediatePropagation();
}, true);
// The driver chooses an option without a position.
window.aim = arguments[0].nodeName === 'OPTION' ? null : arguments[0];
"""
HAS_MISSED = "const { aim } = window; if (aim) window.aim = null; return Boolean(aim)"
# Messages come first, because the summary of a failed run has only the start of a line.
SHOWN = """
const messages = document.querySelectorAll('dialog[open], [role=alert], [role=status]');
return [...messages, document.body].map((it) => it.innerText).filter(Boolean).join(' | ');
"""


def send(method, url, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=120) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{method} {url}: {error.read().decode()[:500]}") from None


class Browser:
    """A WebDriver session. Elements are found by XPath."""

    def __init__(self, driver, screenshots, *flags):
        arguments = ["--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--hide-scrollbars", *flags]
        options = {"goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"}}
        session = send("POST", f"{driver}/session", {"capabilities": {"alwaysMatch": options}})
        self.url = f"{driver}/session/{session['value']['sessionId']}"
        self.screenshots = pathlib.Path(screenshots)
        self.resize(1440, 900)

    def call(self, method, path, body=None):
        return send(method, self.url + path, body)["value"]

    def run(self, script, *arguments):
        return self.call("POST", "/execute/sync", {"script": script, "args": arguments})

    def devtools(self, command, parameters):
        return self.call("POST", "/goog/cdp/execute", {"cmd": command, "params": parameters})

    def resize(self, width, height):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.devtools("Emulation.setDeviceMetricsOverride", size)

    def use_theme(self, name):
        features = [{"name": "prefers-color-scheme", "value": name}]
        self.devtools("Emulation.setEmulatedMedia", {"features": features})

    def open(self, url):
        self.call("POST", "/url", {"url": url})

    def find(self, path):
        """The first visible element, or None."""
        for element in self.call("POST", "/elements", {"using": "xpath", "value": path}):
            if self.call("GET", f"/element/{element[ELEMENT]}/displayed"):
                return element[ELEMENT]
        return None

    def wait(self, path, is_there=True, seconds=SECONDS_MAX):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            try:
                found = self.find(path)
                if bool(found) == is_there:
                    return found
            except RuntimeError as error:
                # The page has just replaced the element.
                if "stale element" not in str(error):
                    raise
            time.sleep(0.1)
        self.save("failure")
        print("the page shows:", " ".join(self.run(SHOWN).split())[:1500], flush=True)
        raise SystemExit(f"error: {'missing' if is_there else 'still there'} after {seconds} s: {path}; see failure.png")

    def text(self, text, **options):
        return self.wait(f"//main//*[contains(normalize-space(), {json.dumps(text)})]", **options)

    def click(self, path):
        deadline = time.monotonic() + SECONDS_MAX
        while time.monotonic() < deadline:
            element = self.wait(path)
            try:
                self.run(AIM, {ELEMENT: element})
                self.call("POST", f"/element/{element}/click", {})
            except RuntimeError as error:
                # The page has just replaced the element.
                if "stale element" not in str(error):
                    raise
                continue
            if not self.run(HAS_MISSED):
                return
        raise SystemExit(f"error: no click has reached {path} in {SECONDS_MAX} s")

    def press(self, text, within="//main"):
        self.click(f"{within}//*[self::a or self::button][not(@disabled)][starts-with(normalize-space(), {json.dumps(text)})]")

    def fill(self, label, value):
        field = self.wait(f"//*[@id=//label[normalize-space()={json.dumps(label)}]/@for]")
        self.call("POST", f"/element/{field}/clear", {})
        self.call("POST", f"/element/{field}/value", {"text": value})

    def save(self, name):
        image = base64.b64decode(self.call("GET", "/screenshot"))
        (self.screenshots / f"{name}.png").write_bytes(image)

    def errors(self):
        entries = self.call("POST", "/se/log", {"type": "browser"})
        messages = [entry["message"] for entry in entries if entry["level"] == "SEVERE"]
        # The form asks the master to validate definitions that are half typed, and one change has a hazard.
        refused = ["/v1/what-if", "/v2/apps/edit/closed"]
        return [message for message in messages if not (any(path in message for path in refused) and "status of 422" in message)]


def deploy_and_roll_back(browser, master):
    browser.open(f"{master}/ui/")
    browser.text("Your cluster is ready")
    browser.save("empty")
    browser.press("form")
    browser.fill("Name", "/shop/web")
    browser.fill("Command", "echo listening; exec /proc/$PPID/exe hello")
    browser.fill("Instances", "3")
    browser.text("3 instances would start now")
    browser.save("form")
    browser.press("Create app")
    browser.wait(f"{HEALTHY}[.='healthy']")
    browser.wait(RUNNING)
    print("deployed an app with the form")

    browser.wait("//main//dl/div[dt='Memory']/dd/small")
    browser.save("usage")

    browser.press("Logs")
    browser.wait("//main//*[@role='log'][contains(., 'listening')]")
    browser.save("logs")

    browser.press("Edit")
    browser.fill("Command", "echo 'no database' >&2; exit 3")
    browser.text("would start")
    browser.press("Deploy")
    browser.text("The upgrade to")
    browser.wait("//main//pre[contains(., 'no database')]")
    browser.wait(RUNNING)
    browser.save("failed")
    print("read why an upgrade failed")

    browser.press("Edit", within="//main//*[@role='navigation']")
    browser.fill("Environment", "GREETING=good evening")
    browser.press("Deploy")
    # The form does not show the failed upgrade either.
    browser.wait("//main//h2[.='Your changes']", is_there=False)
    browser.text("The upgrade to", is_there=False)
    browser.wait(f"{HEALTHY}[.='healthy']")
    browser.wait(RUNNING)
    greeting = lambda: send("GET", f"{master}/v2/apps/shop/web")["app"]["env"].get("GREETING")
    assert greeting() == "good evening", greeting()
    browser.press("Versions")
    browser.wait("//main//ol/li[1]//small[.='env']")
    browser.click("//main//ol/li[2]/button")
    browser.save("versions")
    browser.press("Roll back to")
    browser.wait("//dialog//code[starts-with(., 'platformd rollback /shop/web --to ')]")
    browser.save("dialog")
    browser.press("Roll back", within="//dialog")
    browser.wait("//dialog//h2", is_there=False)
    assert greeting() is None, greeting()
    browser.press("Instances")
    browser.wait(f"{HEALTHY}[.='healthy']")
    browser.wait(RUNNING)
    print("rolled back")


def explain_pending(browser, master):
    browser.open(f"{master}/ui/#/apps/new?tab=edit")
    browser.fill("Name", "/data/big")
    browser.fill("Memory", "100000")
    browser.text("no agent fits")
    browser.press("Create app")
    browser.text("Why 2 instances are pending")
    browser.text("What would help")
    browser.save("pending")
    print("read why instances are pending")


def show_hostile_text(browser, master):
    """Names and values that other people chose must not become markup."""
    hostile = "<img src=x onerror=document.title='broken'>"
    app = {"id": "/hostile", "cmd": f"echo \"{hostile}\"; sleep 1000", "cpus": 0.1, "mem": 32, "labels": {"a": hostile}, "env": {"A": hostile}}
    send("POST", f"{master}/v2/apps", app)
    for page in ["apps", "apps/hostile", "apps/hostile?tab=logs", "apps/hostile?tab=versions", "apps/hostile?tab=edit", "overview", "events"]:
        browser.open(f"{master}/ui/#/{page}")
        browser.wait("//main//h1")
        if page == "apps/hostile?tab=logs":
            browser.wait(f"//main//*[@role='log'][contains(., {json.dumps(hostile)})]")
        if browser.find("//img") or "broken" in browser.call("GET", "/title"):
            raise SystemExit(f"error: {page} does not escape text")
    print("escapes text on every page")


def show_project(browser, master):
    """The apps of a project have the names of its file, and a step that has ended is no problem."""
    def service(name, cmd, **fields):
        return {"id": name.replace("_", "-"), "cmd": cmd, "cpus": 0.1, "mem": 32, "portDefinitions": [],
                "labels": {"compose.service": name}, "upgradeStrategy": {"minReadySeconds": 1}, **fields}

    migrate = service("migrate", "echo migrated", completion="required", dependencies=["my-db"], instances=2)
    apps = [service("my_db", "sleep 1000"), migrate]
    send("POST", f"{master}/v1/definitions", {"definitions": [{"id": "/blog", "apps": apps}]})
    browser.open(f"{master}/ui/#/apps")
    project = "//main//tbody[tr/th[a='/blog' and span='Project: 1 healthy, 1 finished']]"
    browser.wait(f"{project}/tr[th='my_db']")
    browser.wait(f"{project}/tr[th='migrate']/td/span[.='finished']")
    browser.save("project")
    browser.press("/blog")
    browser.press("Releases")
    browser.press("Release 1")
    browser.wait("//main//h3[.='my_db']/following-sibling::ul[1][.='added']")
    browser.press("Services")
    browser.press("migrate")
    browser.wait("//h1[.='migrate']/following-sibling::*[.='finished']")
    browser.wait("//main//tbody[count(tr[td='finished'])=2]")
    browser.save("finished")
    browser.press("Logs")
    browser.wait("//main//*[@role='log'][contains(., 'migrated')]")
    browser.open(f"{master}/ui/#/overview")
    browser.wait("//main//ul[@class='problems']//a[@data-app='/data/big']")
    if browser.find("//main//ul[@class='problems']//a[starts-with(@data-app, '/blog/')]"):
        raise SystemExit("error: an app of /blog needs attention")
    print("shows a project with a step that has finished")


def read_reference(browser, master):
    browser.open(f"{master}/ui/#/api?q=post+/v2/apps")
    browser.click("//main//summary[code='POST /v2/apps']")
    browser.press("App")
    browser.text("taskKillGracePeriodSeconds")
    print("read the API reference")


def read_documentation(browser, master):
    browser.open(f"{master}/ui/#/overview")
    browser.press("Documentation", within="//nav")
    browser.wait("//main//h1[.='platformd']")
    browser.click("//*[@id='pages']//a[.='Upgrades and rollbacks']")
    browser.wait("//main//h1[.='Upgrades and rollbacks']")
    field = browser.wait("//input[@name='q']")
    browser.call("POST", f"/element/{field}/value", {"text": "minReadySeconds\n"})
    browser.click("//main//ul[@class='results']//a")
    browser.text("minReadySeconds")
    print("found a setting in the documentation")


def take_screenshots(browser, master):
    schedule = {"id": "default", "cron": "0 3 * * *", "timezone": "Europe/Vienna"}
    run = {"cmd": "echo saved", "cpus": 0.1, "mem": 32, "disk": 0}
    send("POST", f"{master}/v1/jobs", {"id": "nightly", "schedules": [schedule], "run": run})
    send("POST", f"{master}/v1/jobs/nightly/runs", {})
    for theme, (width, height) in {"light": (1440, 900), "dark": (1440, 900), "phone": (390, 844)}.items():
        browser.resize(width, height)
        browser.use_theme("dark" if theme == "dark" else "light")
        views = ["overview", "apps", "agents", "jobs/nightly", "events", "cluster", "api", "api/App", "apps/shop/web"]
        documents = ["docs/", "docs/cli", "docs/marathon", "docs/?q=volume"]
        for page in [f"#/{view}" for view in views] + documents:
            browser.open(f"{master}/ui/{page}")
            browser.wait("//main//h1")
            browser.call("POST", "/execute/async", {"script": "setTimeout(arguments[0], 500)", "args": []})
            browser.save(f"{theme}-{page.removeprefix('#/').replace('/', '-').replace('?q=', '')}")
            width_used = browser.run("return document.documentElement.scrollWidth")
            if width_used > width:
                raise SystemExit(f"error: {page} is {width_used} px wide on a screen of {width} px")
    print("every page fits a phone")


def main():
    driver, master, screenshots = sys.argv[1:]
    browser = Browser(driver, screenshots)
    try:
        deploy_and_roll_back(browser, master)
        explain_pending(browser, master)
        show_hostile_text(browser, master)
        edit_only_what_changed(browser, master, send)
        name_volumes_before_deletion(browser, master, send)
        accept_hazard(browser, master, send)
        show_project(browser, master)
        read_reference(browser, master)
        read_documentation(browser, master)
        take_screenshots(browser, master)
        if errors := browser.errors():
            raise SystemExit("error: the browser reports:\n" + "\n".join(errors[:20]))
    finally:
        browser.call("DELETE", "")


if __name__ == "__main__":
    main()
