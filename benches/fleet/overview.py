"""Measures the overview of the web UI in Chromium. `cargo bench --bench fleet -- --web-ui` runs it.

Arguments: a master's URL, an app that may be scaled, and a directory for a screenshot. All instances must be healthy.
"""

import pathlib
import re
import statistics
import subprocess
import sys
import time

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests/peers"))
from browser import Browser, send

LOADS = 5
# Even, so that the app ends with as many instances as it had.
UPDATES = 20

# Runs before the page's own scripts. Observers are called after the frame in which the page has drawn its map.
RECORD_FRAMES = """
window.drawn = [];
new PerformanceObserver((entries) => {
  if (!entries.getEntriesByName('cluster map').length) return;
  const label = [...document.querySelectorAll('.vitals dt')].find((it) => it.textContent === 'Instances healthy');
  const healthy = parseInt(label.nextElementSibling.textContent.replaceAll(',', ''));
  drawn.push({ healthy, at: performance.now(), drawing: entries.getEntries().reduce((sum, it) => sum + it.duration, 0) });
  window.onDrawn?.();
}).observe({ type: 'measure' });
"""
WAIT_FOR_FRAME = """
const [healthy, done] = arguments;
window.onDrawn = () => {
  const frame = drawn.find((it) => it.healthy === healthy);
  if (frame) { drawn = []; onDrawn = null; done(frame); }
};
onDrawn();
"""


def wait_for_frame(browser, healthy):
    """The first frame since the last call that shows this number of healthy instances."""
    return browser.call("POST", "/execute/async", {"script": WAIT_FOR_FRAME, "args": [healthy]})


def busy_ms(browser):
    """Time that the page's main thread has spent on scripts, layout and painting."""
    metrics = browser.devtools("Performance.getMetrics", {})["metrics"]
    return next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration") * 1000


def report(name, values):
    print(f"  {name + ', ms':<44} {statistics.median(values):>10.1f}  (median of {len(values)}; at most {max(values):.1f})")


def measure(browser, master, app):
    instances = {it["id"]: it["instances"] for it in send("GET", f"{master}/v2/apps")["apps"]}
    total = sum(instances.values())
    browser.call("POST", "/timeouts", {"script": 100_000})
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", {"source": RECORD_FRAMES})
    paints = []
    for _ in range(LOADS):
        browser.open("about:blank")
        browser.devtools("Network.clearBrowserCache", {})
        browser.open(f"{master}/ui/#/overview")
        paints.append(wait_for_frame(browser, total)["at"])
    report("overview: first paint with all data", paints)

    browser.devtools("Performance.enable", {})
    drawing, busy, delays = [], [], []
    for removed in [1, 0] * (UPDATES // 2):
        busy_before, started_at = busy_ms(browser), time.monotonic()
        send("PATCH", f"{master}/v2/apps{app}?force=true", {"instances": instances[app] - removed})
        drawing.append(wait_for_frame(browser, total - removed)["drawing"])
        delays.append((time.monotonic() - started_at) * 1000)
        busy.append(busy_ms(browser) - busy_before)
    report("overview: drawing one frame", drawing)
    report("overview: main thread per update", busy)
    report("overview: from change to screen", delays)
    browser.save("overview")
    print(f"  screenshot: {browser.screenshots}/overview.png")


def main():
    master, app, screenshots = sys.argv[1:]
    with subprocess.Popen(["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True) as driver:
        try:
            port = next(found[1] for line in driver.stdout if (found := re.search(r"successfully on port (\d+)", line)))
            browser = Browser(f"http://127.0.0.1:{port}", screenshots)
            try:
                measure(browser, master, app)
            finally:
                browser.call("DELETE", "")
        finally:
            driver.terminate()


main()
