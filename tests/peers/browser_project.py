"""Finds the faults of full/last-night.sh on the page of the project, and rolls back.

Arguments: chromedriver's URL, a master's URL, and a directory for screenshots. TOKEN is that of an admin.
"""

import os
import sys

from browser import Browser


def look(browser, name):
    for width in (390, 1280):
        browser.resize(width, 900)
        browser.call("POST", "/execute/async", {"script": "requestAnimationFrame(() => setTimeout(arguments[0]))", "args": []})
        browser.save(f"{width}-{name}")
        used = browser.run("return Math.max(...[...document.querySelectorAll('html, main')].map((it) => it.scrollWidth))")
        assert used <= width, f"{name} is {used} px wide on a screen of {width} px"
    assert not browser.run("return document.querySelector('img')"), name


def use_project(browser):
    browser.text("my_cache")
    look(browser, "apps")
    browser.click("//main//tr[@class='group']//a")
    for text in ("is running out of disk", "mem_limit", "shop.report", "shop.example"):
        browser.text(text)
    browser.press("List backups")
    browser.wait("//main//table[thead//th='Backup']/tbody/tr")
    look(browser, "services")
    browser.press("Output")
    browser.wait("//dialog//pre[contains(., 'loading all orders')]")
    browser.press("Close", within="//dialog//footer")
    browser.press("Requests")
    browser.text("GET /search 200")
    look(browser, "requests")
    browser.press("Logs")
    browser.press("1 day")
    browser.text("loading all orders <img src=x>")
    look(browser, "logs")
    browser.press("Graphs")
    browser.press("1 week")
    browser.text("Release 3: /shop")
    browser.wait("//figure[.//h3='Response time']/div[@class='y']/span[contains(., ' s')]")
    look(browser, "graphs")
    browser.press("Releases")
    browser.press("Release 2")
    browser.text("environment.GREETING: monday")
    look(browser, "releases")
    browser.press("Roll back to 2")
    browser.wait("//dialog//li[contains(., 'image: python:3.13-slim')]")
    look(browser, "rollback")
    browser.press("Roll back", within="//dialog//footer")
    browser.wait("//main//button[b='Release 4' and span='current']")
    print("Chromium has found the three faults, and rolled back")


def main():
    driver, master, screenshots = sys.argv[1:]
    browser = Browser(driver, screenshots, "--ignore-certificate-errors")
    try:
        login = f"sessionStorage.setItem('platformd.authorization', 'Bearer {os.environ['TOKEN']}')"
        browser.devtools("Page.addScriptToEvaluateOnNewDocument", {"source": login})
        browser.open(f"{master}/ui/#/apps")
        use_project(browser)
        errors = browser.errors()
        assert not errors, errors
    finally:
        browser.call("DELETE", "")


if __name__ == "__main__":
    main()
