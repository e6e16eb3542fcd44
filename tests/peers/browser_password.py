"""Opens a page that needs a password. Arguments: chromedriver's URL, a directory for screenshots, the ports of the ingress."""

import sys
import urllib.parse

from browser import Browser

driver, screenshots, http, https = sys.argv[1:]
browser = Browser(driver, screenshots, "--ignore-certificate-errors", "--no-proxy-server",
                  "--host-resolver-rules=MAP *.test 127.0.0.1")


def visit(url):
    """The URL at which the browser ends, and whether that shows the app. It answers a challenge with the URL's password."""
    try:
        browser.open(url)
    except RuntimeError as error:
        assert "ERR_INVALID_AUTH_CREDENTIALS" in str(error), error
    script = "return [location.origin + location.pathname, document.body?.innerText ?? '']"
    location, text = browser.run(script)
    return location, "hello from" in text


try:
    page = f"wiki.test:{https}/page"
    assert not visit(f"https://{page}")[1]
    assert not visit(f"https://ann:wrong@{page}")[1]
    print("Chromium sees no page without the password, or with a wrong one")
    assert visit(f"https://ann:{urllib.parse.quote('grüne Äpfel')}@{page}") == (f"https://{page}", True)
    assert visit(f"http://www.wiki.test:{http}/next") == (f"https://wiki.test:{https}/next", True)
    browser.save("page")
    print("with the password it sees the page, and the next one by way of http://www")
finally:
    browser.call("DELETE", "")
