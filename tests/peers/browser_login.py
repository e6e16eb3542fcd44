"""Uses the web UI of a cluster that requires credentials.

Arguments: "roles" or "brake", chromedriver's URL, the master's URL, the directory of the test, and one for screenshots.
"""

import base64
import json
import pathlib
import socket
import ssl
import subprocess
import sys
import time
import urllib.parse
import urllib.request

from browser import SECONDS_MAX, Browser

LOGIN = "//*[@id='login']"
PASSWORD = "pass wörd"
CHANGES = ["Restart", "Scale", "Edit", "Replace", "New app", "Run now", "Delete", "Roll back", "Start now", "New job", "New key", "Autoscale"]


class Master:
    """The API as an admin."""

    def __init__(self, url, directory):
        self.url = url
        self.trust = ssl.create_default_context(cafile=directory / "master/ca.pem")

    def send(self, method, path, body=None):
        basic = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {basic}", "Content-Type": "application/json"}
        request = urllib.request.Request(self.url + path, None if body is None else json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=SECONDS_MAX, context=self.trust) as response:
            return json.loads(response.read() or "null")

    def token(self, name, role):
        return self.send("POST", "/v1/tokens", {"name": name, "role": role, "scope": "/shop"})["token"]

    def key_digest(self):
        """Identifies the key of the master's certificate, which is verified here, so that Chromium trusts only that."""
        address = urllib.parse.urlsplit(self.url)
        with self.trust.wrap_socket(socket.create_connection((address.hostname, address.port)), server_hostname=address.hostname) as tls:
            data = tls.getpeercert(binary_form=True)
        for arguments in ["x509 -inform der -pubkey -noout", "pkey -pubin -outform der", "dgst -sha256 -binary"]:
            data = subprocess.run(["openssl", *arguments.split()], input=data, capture_output=True, check=True).stdout
        return base64.b64encode(data).decode()


def log_in(browser, secret, name=""):
    browser.fill("User", name)
    browser.fill("Token or password", secret)
    browser.press("Log in", within=LOGIN)


def expect_user(browser, name, role):
    browser.wait(f"//nav//*[@class='user']/p[b='{name}' and span='{role}']")


def log_out(browser):
    browser.press("Log out", within="//nav")
    browser.wait(f"{LOGIN}//h1")
    assert browser.run("return sessionStorage.length + localStorage.length + document.cookie.length") == 0


def expect_no_controls(browser, master, pages, labels):
    for page, text in pages:
        browser.open(f"{master.url}/ui/#/{page}")
        browser.text(text)
        for label in labels:
            found = browser.find(f"//main//*[self::a or self::button][starts-with(normalize-space(), '{label}')]")
            assert not found, f"{page} offers {label}"


def expect_download(browser, path, part):
    browser.press("Download", within="")
    deadline = time.monotonic() + SECONDS_MAX
    while not (path.exists() and part in path.read_text()):
        assert time.monotonic() < deadline, f"{path.name} was not downloaded"
        time.sleep(0.1)


def expect_no_token_in_urls(browser, token):
    urls = browser.run("return [location.href, ...performance.getEntriesByType('resource').map((it) => it.name)]")
    assert any("/v1/status" in url for url in urls), urls
    assert token not in "".join(urls) + browser.call("GET", "/source")


def use_password(browser, master):
    browser.open(f"{master.url}/ui/#/apps")
    browser.wait(f"{LOGIN}//h1")
    assert not browser.find(f"{LOGIN}//*[@role='alert']") and not browser.find("//nav")
    browser.save("login")
    log_in(browser, "wrong", "ann")
    browser.wait(f"{LOGIN}//*[@role='alert'][normalize-space()]")
    browser.save("login-refused")
    log_in(browser, PASSWORD, "ann")
    expect_user(browser, "ann", "admin")
    browser.text("ledger")
    browser.call("POST", "/refresh", {})
    expect_user(browser, "ann", "admin")
    browser.press("Agents", within="//nav")
    browser.press("localhost")
    browser.wait("//main//button[.='Drain']")
    log_out(browser)
    print("logged in with a password, and out again")


def use_viewer(browser, master, directory):
    job = {"id": "shop.report", "run": {"cmd": "echo report is done", "cpus": 0.1, "mem": 32, "disk": 0}}
    master.send("POST", "/v1/jobs", job)
    master.send("POST", "/v1/jobs/shop.report/runs", {})
    master.send("PUT", "/v1/kv/shop/color", "green")
    master.send("PUT", "/v1/kv/bank/ledger", "red")
    token = master.token("reader", "viewer")
    log_in(browser, token)
    expect_user(browser, "reader", "viewer of /shop")
    pages = [("overview", "Cluster map"), ("apps", "web"), ("apps/shop/web", "Each has"), ("apps/shop/web?tab=edit", "Each has")]
    pages += [("keys?key=shop/color", "green"), ("volumes", "No volumes"), ("hosts", "No host names"), ("frameworks", "No frameworks")]
    pages += [("apps/shop/web?tab=graphs", "Response time")]
    pages += [("agents", "localhost"), ("events", "/shop/web"), ("cluster", "Leader"), ("jobs/shop.report", "succeeded")]
    for page in pages:
        expect_no_controls(browser, master, [page], CHANGES)
        assert "ledger" not in browser.call("GET", "/source"), page

    browser.press("Output")
    browser.wait("//dialog//pre[contains(., 'report is done')]")
    browser.save("job-output")
    task = browser.run("return document.querySelector('dialog [data-name]').dataset.name")
    expect_download(browser, directory / task, "report is done")
    browser.press("Close", within="//dialog")
    browser.open(f"{master.url}/ui/#/api")
    expect_download(browser, directory / "openapi.json", '"openapi"')

    browser.open(f"{master.url}/ui/#/apps/shop/web?tab=logs")
    browser.wait("//main//*[@role='log'][contains(., 'tick')]")
    last = browser.run("return document.querySelector('.lines').lastChild.textContent")
    browser.text(f"tick {int(last.split()[-1]) + 3}")
    browser.save("viewer")
    expect_no_token_in_urls(browser, token)
    log_out(browser)
    print("a viewer of /shop follows logs, downloads files, and is offered no change")


def use_deployer(browser, master):
    token = master.token("ci", "deployer")
    log_in(browser, token)
    expect_user(browser, "ci", "deployer of /shop")
    browser.open(f"{master.url}/ui/#/apps")
    browser.press("New app")
    browser.fill("Name", "/bank/cart")
    browser.press("Create app")
    browser.wait("//main//*[@role='status'][contains(., '/shop')]")
    browser.fill("Name", "/shop/cart")
    browser.press("Create app")
    browser.press("Scale")
    browser.wait("//dialog//code[contains(., 'Bearer $PLATFORMD_TOKEN')]")
    browser.press("Cancel", within="//dialog")
    assert master.send("GET", "/v2/apps/shop/cart")["app"]["instances"] == 2
    browser.press("Agents", within="//nav")
    browser.press("localhost")
    browser.text("Instances here")
    assert not browser.find("//main//button[.='Drain']")
    expect_no_token_in_urls(browser, token)

    browser.open(f"{master.url}/ui/#/apps/shop/cart?tab=edit")
    browser.fill("Environment", "COLOR=green")
    master.send("DELETE", "/v1/tokens/ci")
    browser.wait(f"{LOGIN}//*[@role='alert'][normalize-space()]")
    assert not browser.find("//main//h1")
    # The browser lists a response when it has ended, as the stream of a revoked token does.
    streams = browser.run("return performance.getEntriesByType('resource').filter((it) => it.name.endsWith('/v1/events'))")
    assert any(it["responseStatus"] == 200 for it in streams), streams
    log_in(browser, master.token("ci", "deployer"))
    browser.wait("//main//pre[contains(., 'green')]")
    print("a deployer of /shop creates an app, and keeps an edit when the token is revoked")


def release_brake(browser, master):
    browser.open(f"{master.url}/ui/")
    log_in(browser, master.send("POST", "/v1/tokens", {"name": "watcher", "role": "viewer"})["token"])
    browser.text("The brake is on")
    assert not browser.find("//button[.='Release the brake']")
    log_out(browser)
    log_in(browser, PASSWORD, "ann")
    browser.text("/shop/new is not in the restored state: the release stops 1 task.")
    browser.text("/shop/web: the release stops 1 task and starts 1 task.")
    browser.save("brake")
    browser.press("Apps", within="//nav")
    browser.text("1 running outside the restored state")
    browser.use_theme("dark")
    browser.resize(390, 844)
    browser.save("brake-phone")
    assert browser.run("return document.documentElement.scrollWidth") <= 390
    browser.press("Release the brake")
    browser.press("Release", within="//dialog")
    browser.text("The brake is on", is_there=False)
    assert master.send("GET", "/v1/brake") == {"brake": None}
    print("shows the brake, which an admin releases")


def main():
    part, driver, url, directory, screenshots = sys.argv[1:]
    directory = pathlib.Path(directory)
    master = Master(url, directory)
    browser = Browser(driver, screenshots, f"--ignore-certificate-errors-spki-list={master.key_digest()}")
    try:
        if part == "brake":
            release_brake(browser, master)
        else:
            browser.devtools("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(directory)})
            use_password(browser, master)
            use_viewer(browser, master, directory)
            use_deployer(browser, master)
        # Logins begin with a 401, one app is outside the scope, and the master breaks off the stream of a revoked token.
        expected = ["status of 401", "/v2/apps/bank/cart", "/v1/events - Failed to load resource: net::ERR_INCOMPLETE"]
        if errors := [it for it in browser.errors() if not any(part in it for part in expected)]:
            raise SystemExit("error: the browser reports:\n" + "\n".join(errors[:20]))
    finally:
        browser.call("DELETE", "")


if __name__ == "__main__":
    main()
