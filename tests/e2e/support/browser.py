"""Headless Chromium, driven through its debugging pipe. It can resolve only 127.0.0.1, which also has the name console.test."""
import base64
import itertools
import json
import os
import signal
import subprocess
from pathlib import Path

from cluster import run, wait_for
from support.tiers import IS_ROOT

FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-sync",
         "--disable-component-update", "--no-proxy-server",
         "--host-resolver-rules=MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
         *(["--no-sandbox"] if IS_ROOT else [])]


class Navigated(Exception):
    """The page was replaced during a call, for example by a redirect."""


class Browser:
    def __init__(self, work):
        run("chromium", "--version")
        self.work, self.numbers, self.session, self.received = work, itertools.count(1), {}, b""
        command = ["chromium", *FLAGS, f"--user-data-dir={work}/profile", "--remote-debugging-pipe", "about:blank"]
        # Chromium reads commands from descriptor 3 and replies on 4.
        self.process = subprocess.Popen(["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", *command], bufsize=0,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True,
                                        env=os.environ | {"HOME": work, "TMPDIR": work})

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()

    def call(self, method, **params):
        number = next(self.numbers)
        self.process.stdin.write(json.dumps({"id": number, "method": method, "params": params, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.received:
                assert (more := self.process.stdout.read(1 << 20)), "Chromium exited"
                self.received += more
            message, _, self.received = self.received.partition(b"\0")
            if (reply := json.loads(message)).get("id") == number:
                if reply.get("error", {}).get("message") == "Inspected target navigated or closed":
                    raise Navigated(reply)
                assert "error" not in reply, reply
                return reply["result"]

    def open(self, url):
        self.session = {}
        target = self.call("Target.createTarget", url=url)["targetId"]
        self.session = {"sessionId": self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}

    def evaluate(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def text(self, selector):
        return self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText") or ""

    def wait_for_text(self, selector, text):
        def is_shown():
            try:
                return text in self.text(selector)
            except Navigated:
                return False

        wait_for(f"{text!r} in {selector}", is_shown)

    def screenshot(self, name, width=1240, height=1000, scheme="light"):
        """Saves it in HOLDFAST_SCREENSHOTS, if that is set."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        picture = base64.b64decode(self.call("Page.captureScreenshot")["data"])
        Path(os.environ.get("HOLDFAST_SCREENSHOTS", self.work), f"{name}.png").write_bytes(picture)
        assert self.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than the window"
