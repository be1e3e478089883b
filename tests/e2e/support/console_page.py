"""The console as a user operates it in Chromium, and a relay that disturbs its requests."""
import contextlib
import json
import re
import threading
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, urlsplit

from cluster import wait_for
from support.browser import Browser, Navigated
from support.s3.access import command

DEADLINE = 60
# It runs before the page's own scripts.
PRELUDE = """
window.faults = [];
addEventListener("error", (event) => faults.push(event.message));
addEventListener("unhandledrejection", (event) => faults.push(String(event.reason)));
addEventListener("securitypolicyviolation", (event) => faults.push(event.violatedDirective));
window.front = () => [...document.querySelectorAll("dialog[open]")].at(-1) ?? document.body;
window.labelled = (label) => [...front().querySelectorAll("a, button, [type=checkbox]")].find((node) =>
    node.checkVisibility() && (node.ariaLabel ?? node.textContent) === label);
"""
# Boxes that scroll sideways, controls that no key or name reaches, and requests to other origins.
FLAWS = """[
    ...[...document.querySelectorAll('.panel, dialog, dialog .body, #uploads')].filter((box) => box.scrollWidth > box.clientWidth),
    ...[...document.querySelectorAll('main *, dialog *')].filter((node) => node.onclick && node.tabIndex < 0),
    ...[...front().querySelectorAll('a, button, select, textarea, input:not([hidden])')].filter((node) =>
        !(node.ariaLabel || node.labels?.length || node.textContent)),
].map((node) => node.outerHTML.slice(0, 200)).concat(
    performance.getEntriesByType('resource').map((entry) => entry.name).filter((url) => !url.startsWith(location.origin)))"""


def console_url(cluster):
    return re.search(r"^console: (.*)", cluster.output, re.M)[1]


def link(cluster, *flags):
    return command(cluster, "console", *flags).stdout.strip()


def request(url, method="GET", body=None, **headers):
    """The status, the headers and the body. It follows no redirect."""
    parts = urlsplit(url)
    with contextlib.closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, url.removeprefix(f"http://{parts.netloc}"), body, headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read()


def call(url, method, bearer, message=None, **headers):
    headers |= {"Authorization": f"Bearer {bearer}"} if bearer else {}
    status, _, body = request(f"{url}/_console/api/{method}", "POST", json.dumps(message or {}), **headers)
    return status, json.loads(body)


def look(page, name, height=760):
    page.screenshot(f"{name}-narrow", width=400, height=height, scheme="dark")
    assert page.evaluate(FLAWS) == [], name
    page.screenshot(f"{name}-wide", width=1100, height=min(height, 1200))
    assert page.evaluate(FLAWS) == [], name


class Page(Browser):
    def visit(self, url):
        """Opens a new tab, which has no credentials."""
        if self.session:
            assert not self.evaluate("window.faults")
            self.call("Page.close")
        self.open("about:blank")
        self.call("Page.enable")
        self.call("Page.addScriptToEvaluateOnNewDocument", source=PRELUDE)
        self.call("Emulation.setDeviceMetricsOverride", width=1240, height=800, deviceScaleFactor=1, mobile=False)
        self.call("Page.navigate", url=url)
        self.loaded()
        return self

    def until(self, expression):
        def value():
            with contextlib.suppress(Navigated):
                return self.evaluate(expression)

        try:
            return wait_for(expression, value, DEADLINE)
        except AssertionError as error:
            raise AssertionError(f"{error}\nfaults: {self.evaluate('window.faults')}\n{self.text('body')[:2000]}") from None

    def loaded(self):
        self.until("document.querySelector('.page')?.ariaBusy === 'false'")

    def reload(self):
        self.evaluate("window.isOld = true")
        self.call("Page.reload")
        self.until("!window.isOld")
        self.loaded()

    def go(self, *path):
        self.evaluate(f"""document.querySelector('.page').ariaBusy = 'true';
            history.replaceState(null, '', '#/elsewhere'); location.hash = {json.dumps('#/' + quote('/'.join(path)))}""")
        self.loaded()

    def sees(self, text, selector="body"):
        self.until(f"[...document.querySelectorAll({json.dumps(selector)})].some((node) => node.innerText.includes({json.dumps(text)}))")

    def click(self, *labels):
        for label in labels:
            self.until(f"(node => node && !node.click())(labelled({json.dumps(label)}))")

    def fill(self, **values):
        """An underscore in a field's name stands for a hyphen."""
        for name, value in values.items():
            self.until(f"""(node => {{
                if (!node) return false;
                node[node.type === "checkbox" ? "checked" : "value"] = {json.dumps(value)};
                for (const type of ["input", "change"]) node.dispatchEvent(new Event(type, {{bubbles: true}}));
                return true;
            }})(front().querySelector("[name={name.replace('_', '-')}]"))""")

    def sign_in(self, url, key=None, token=None):
        """Returns the refusal, if there is one."""
        self.visit(f"{url}/")
        self.fill(**({"access_key": key[0], "secret_key": key[1]} if key else {"token": token}))
        self.evaluate(f"document.querySelector('#{'key' if key else 'token'}-form button').click()")
        self.until("labelled('Sign out') !== undefined || document.querySelector('.problem') !== null")
        self.loaded()
        return self.text(".problem")

    def submit(self, label):
        """Sends the open form. Returns its error, or nothing once it has closed."""
        self.until(f"labelled({json.dumps(label)}) && (window.form = front()).localName === 'dialog'")
        self.click(label)
        self.until("!form.isConnected || form.querySelector('.errors .problem') !== null")
        self.loaded()
        return self.evaluate("form.querySelector('.errors').textContent")

    def choose(self, *paths):
        """Picks files, or one folder."""
        name = "folder-picker" if paths[0].is_dir() else "file-picker"
        picker = self.call("Runtime.evaluate", expression=f"document.querySelector('[name={name}]')")["result"]["objectId"]
        self.evaluate("document.querySelector('#uploads')?.remove()")
        self.call("DOM.setFileInputFiles", objectId=picker, files=[str(path) for path in paths])

    def uploaded(self):
        """The text of the panel, once the uploads have ended."""
        self.sees("Uploaded", "#uploads h2")
        self.loaded()
        return self.text("#uploads")

    def upload(self, *paths):
        self.choose(*paths)
        return self.uploaded()

    def names(self):
        return self.evaluate("[...document.querySelectorAll('main .name')].map((node) => node.textContent)")

    def press(self, key):
        code = {"Tab": 9, "Enter": 13, "Escape": 27}[key]
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, text="\r" if key == "Enter" else "")
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def save_downloads(self, directory):
        directory.mkdir()
        self.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(directory))
        return directory


class Relay(ThreadingHTTPServer):
    """A proxy. `before` may change a request's body or wait. If `after` returns true, the connection breaks instead of the answer."""

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.target, self.url = target, f"http://127.0.0.1:{self.server_port}"
        self.before, self.after = (lambda _, body: body), (lambda _: False)
        self.prefix = ""
        self.released = threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """The browser closes the connections of cancelled requests."""

    def __exit__(self, *_):
        self.released.set()
        self.shutdown()
        self.server_close()


class Forwarder(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def forward(self):
        line = f"{self.command} {self.path}"
        body = self.server.before(line, self.rfile.read(int(self.headers.get("Content-Length", 0))))
        path = self.path.removeprefix(self.server.prefix)
        status, headers, answer = request(self.server.target + path, self.command, body or None, **self.headers)
        self.close_connection = self.server.after(line)
        if not self.close_connection:
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(answer)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward
