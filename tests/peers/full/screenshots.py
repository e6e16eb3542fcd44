"""Fills a cluster with apps, among them a canary and two in trouble, and saves the pages that the manual shows.

Arguments: chromedriver's URL, a master's URL, and a directory for screenshots.
"""

import contextlib
import sys
import threading
import time
import urllib.request

from browser_pages import Pages, until

HELLO = "exec /proc/$PPID/exe hello"
CHECK = {"protocol": "HTTP", "path": "/", "intervalSeconds": 5, "timeoutSeconds": 4}
# Instances, CPUs and MiB.
APPS = {
    "shop/web": (6, 1.5, 2048),
    "shop/checkout": (4, 1, 1024),
    "shop/catalog": (3, 2, 3072),
    "shop/cart": (3, 0.5, 512),
    "identity/login": (3, 1, 1024),
    "blog/web": (2, 0.5, 512),
}
HOSTS = {"shop/web": "shop.example.com", "shop/checkout": "checkout.example.com"}
# The graphs have one point for each 10 s.
POINTS_MIN = 12


def send_requests(host):
    request = urllib.request.Request("http://node-1/", headers={"Host": host})
    while True:
        with contextlib.suppress(OSError):
            urllib.request.urlopen(request, timeout=5).close()
        time.sleep(0.05)


def start_apps(pages):
    for name, (instances, cpus, mem) in APPS.items():
        labels = {"PLATFORMD_0_HOST": HOSTS[name]} if name in HOSTS else {}
        app = {"cmd": HELLO, "instances": instances, "cpus": cpus, "mem": mem, "labels": labels, "healthChecks": [CHECK]}
        pages.api("PUT", f"/v2/apps/{name}", app)
    until("the apps run", lambda: pages.api("GET", "/v2/deployments") == [])
    for host in HOSTS.values():
        threading.Thread(target=send_requests, args=[host], daemon=True).start()
    pages.api("PUT", "/v2/apps/shop/checkout", {"env": {"RELEASE": "2"}, "upgradeStrategy": {"canary": {"share": 25}}})
    pages.api("PUT", "/v2/apps/identity/login", {"cmd": "echo 'cannot read login.toml' >&2; exit 2"})
    pages.api("PUT", "/v2/apps/ml/embeddings", {"cmd": HELLO, "instances": 2, "cpus": 10, "mem": 4096})


def wait_for_graphs(pages):
    count = "return document.querySelector('.graphs .series')?.getAttribute('d').split('L').length"
    for points in range(2, POINTS_MIN + 1):
        until("the graphs have another point", lambda points=points: (pages.run(count) or 0) >= points)


def main():
    pages = Pages(*sys.argv[1:4])
    try:
        start_apps(pages)
        pages.resize(1280, 900)
        pages.use_theme("light")
        pages.go("overview")
        wait_for_graphs(pages)
        pages.wait("//main//*[@class='problems']//div[b='/identity/login']")
        pages.wait("//main//*[@class='problems']//div[b='/ml/embeddings']")
        pages.text("Waits for promotion")
        pages.save("web-ui")

        pages.resize(1280, 800)
        pages.use_theme("dark")
        pages.go("apps/shop/checkout")
        pages.wait("//main//section[contains(@class, 'new')]//div[dt='Failed']/dd[starts-with(., '0 of ')]")
        pages.wait("//main//dl/div[dt='Memory']/dd/small")
        pages.save("web-ui-upgrade")
    finally:
        pages.call("DELETE", "")


main()
