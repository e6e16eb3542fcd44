"""At each provider, bob of the group shop-devs signs on with Chromium and with the command line, and eve is refused.

Arguments: chromedriver's URL, the master's URL, the directory of the test, one for screenshots, and the URLs of
oidc-provider-mock and glewlwyd.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import urllib.request

from browser import SECONDS_MAX, Browser
from browser_login import LOGIN, Master, expect_user

PASSWORD = "password"


def enter(browser, name, text):
    field = browser.wait(f"//input[@name='{name}' or @id='{name}']")
    browser.call("POST", f"/element/{field}/value", {"text": text})


class Mock:
    person = "bob@example.com"

    def __init__(self, url):
        self.issuer = url
        self.flags, self.secret = ["--client-secret-file", "-"], "pl4nted"

    def log_in(self, browser, name):
        enter(browser, "sub", name + "\n")


class Glewlwyd:
    """Its client has no secret and must use PKCE. Its subjects are random, and it verifies no address."""

    person = "sso:bob"

    def __init__(self, url, master):
        self.issuer = f"{url}/api/oidc"
        self.flags, self.secret = ["--name-claim", "name"], ""
        admin = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())

        def send(path, body, method="POST"):
            data, headers = body and json.dumps(body).encode(), {"Content-Type": "application/json"}
            with admin.open(urllib.request.Request(f"{url}/api/{path}", data, headers, method=method), timeout=SECONDS_MAX) as it:
                return it.read()

        send("auth", {"username": "admin", "password": PASSWORD})
        users = json.loads(send("mod/user/database", None, "GET"))
        users["parameters"]["data-format"]["groups"] = {"multiple": True, "read": True, "write": True}
        send("mod/user/database", users, "PUT")
        send("mod/user/database/reset", None, "PUT")
        key = subprocess.check_output(["openssl", "genrsa", "2048"], text=True)
        parameters = {
            "iss": self.issuer,
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": key,
            "cert": subprocess.check_output(["openssl", "pkey", "-pubout"], input=key, text=True),
            "jwks-show": True,
            "auth-type-code-enabled": True,
            "pkce-allowed": True,
            "pkce-required": True,
            "allowed-scope": ["openid"],
            "name-claim": "mandatory",
            "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": True}],
        }
        send("mod/plugin", {"module": "oidc", "name": "oidc", "parameters": parameters})
        send("scope/openid", {"display_name": "Open ID", "password_required": True, "scheme": {}}, "PUT")
        client = {"client_id": "platformd", "redirect_uri": [f"{master.url}/ui/sso/"], "authorization_type": ["code"]}
        send("client", {**client, "name": "platformd", "enabled": True, "confidential": False, "scope": []})
        for name, group in [("bob", "shop-devs"), ("eve", "guests")]:
            user = {"username": name, "name": name, "password": PASSWORD, "groups": [group]}
            send("user", {**user, "scope": ["openid", "g_profile"], "enabled": True})
        for name in ["bob", "eve"]:
            send("auth", {"username": name, "password": PASSWORD})
            send("auth/grant/platformd", {"scope": "openid"}, "PUT")

    def log_in(self, browser, name):
        # Its page never tries again after one of its own files has failed to load.
        for _ in range(4):
            with contextlib.suppress(SystemExit):
                browser.wait("//input[@id='username']", seconds=15)
                break
            print("loading it again after:", *browser.errors()[-3:], flush=True)
            browser.call("POST", "/refresh", {})
        enter(browser, "username", name)
        enter(browser, "password", PASSWORD + "\n")
        browser.press("Continue", within="")


class CommandLine:
    def __init__(self, directory, name):
        self.command = [os.environ["platformd"]]
        self.env = {**os.environ, "XDG_CONFIG_HOME": str(directory / name), "PLATFORMD_CA_FILE": str(directory / "master/ca.pem")}

    def start(self, *arguments):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([*self.command, *arguments], env=self.env, text=True, **pipes)

    def run(self, *arguments, text="", fails=False):
        process = self.start(*arguments)
        output = process.communicate(text, timeout=SECONDS_MAX)[0]
        assert (process.returncode != 0) == fails, f"{arguments}: {output}"
        return output


def forget_logins(browser):
    browser.devtools("Network.clearBrowserCookies", {})


def sign_on_in_browser(browser, master, provider, name):
    forget_logins(browser)
    browser.open("about:blank")
    browser.open(f"{master.url}/ui/#/apps")
    browser.press("Log in at", within=LOGIN)
    provider.log_in(browser, name)


def sign_on_in_terminal(terminal, browser, master, provider):
    forget_logins(browser)
    with terminal.start("login", master.url, "--sso") as login:
        browser.open(next(line.strip() for line in login.stdout if "://" in line))
        provider.log_in(browser, "bob")
        browser.wait("//input[@id='code']")
        browser.save("code")
        output = login.communicate(browser.run("return document.getElementById('code').value") + "\n", SECONDS_MAX)[0]
    assert login.returncode == 0, output


def use(provider, browser, master, directory):
    admin, terminal = CommandLine(directory, "admin"), CommandLine(directory, "bob")
    admin.run("sso", "set", "--issuer", provider.issuer, "--client-id", "platformd", *provider.flags, text=provider.secret)
    sign_on_in_browser(browser, master, provider, "eve")
    browser.wait("//*[@role='alert'][contains(., 'no rule matches')]")

    sign_on_in_browser(browser, master, provider, "bob")
    expect_user(browser, provider.person, "deployer of /preview,/shop")
    browser.text("cart")
    browser.save("signed-on")
    assert "ledger" not in browser.call("GET", "/source")

    sign_on_in_terminal(terminal, browser, master, provider)
    apps = terminal.run("ps")
    assert "/shop/cart" in apps and "/preview/cart" in apps and "ledger" not in apps, apps
    assert "limited to" in terminal.run("restart", "bank/ledger", fails=True)
    assert "role admin" in terminal.run("sso", "list", fails=True)
    terminal.run("kv", "put", "shop/key", "1")
    assert f'"user":"{provider.person}"' in (directory / "audit").read_text()

    browser.open(f"{master.url}/ui/#/apps")
    browser.text("cart")
    assert "ended 2 sessions" in admin.run("token", "revoke", provider.person, "--person")
    browser.wait(f"{LOGIN}//*[@role='alert'][normalize-space()]")
    terminal.run("ps", fails=True)
    print(f"ok: {type(provider).__name__}: Chromium and the command line get two scopes, and lose them on revocation", flush=True)


def main():
    driver, url, directory, screenshots, mock, glewlwyd = sys.argv[1:]
    directory = pathlib.Path(directory)
    master = Master(url, directory)
    for app in ["shop/cart", "preview/cart", "bank/ledger"]:
        master.send("PUT", f"/v2/apps/{app}", {"cmd": "true", "instances": 0})
    admin = CommandLine(directory, "admin")
    admin.run("login", url, text=master.send("POST", "/v1/tokens", {"name": "admin", "role": "admin"})["token"])
    admin.run("sso", "allow", "groups=shop-devs", "--role", "deployer", "--scope", "/shop", "--scope", "/preview")
    for provider in [Mock(mock), Glewlwyd(glewlwyd, master)]:
        # The pages of the providers load styles from other hosts.
        local = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        browser = Browser(driver, screenshots, local, f"--ignore-certificate-errors-spki-list={master.key_digest()}")
        try:
            use(provider, browser, master, directory)
        except SystemExit:
            print("the browser reports:", *browser.errors()[-10:], sep="\n")
            raise
        finally:
            browser.call("DELETE", "")


main()
