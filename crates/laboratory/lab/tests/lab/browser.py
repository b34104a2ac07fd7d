# Drives a headless Chromium for tests, over the DevTools protocol on the browser's pipe.
import base64
import json
import os
import signal
import subprocess
import sys

BROWSER, PAGE = sys.argv[1:3]
PICTURES = sys.argv[3] if len(sys.argv) > 3 else None  # where to put pictures of what was seen


class Browser:
    def __init__(self, profile):
        commands, self.commands = os.pipe()
        self.events, events = os.pipe()
        # The browser reads requests from descriptor 3, and writes to descriptor 4.
        launch = f'exec "$0" "$@" 3<&{commands} 4>&{events}'
        arguments = [
            "--headless",
            "--disable-gpu",
            "--hide-scrollbars",
            "--remote-debugging-pipe",
            f"--user-data-dir={profile}",
        ]
        # By itself, the browser would ask other hosts for updates.
        arguments += [
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-quic",
        ]
        if os.geteuid() == 0:
            arguments.append("--no-sandbox")  # root cannot start it with one
        self.process = subprocess.Popen(
            ["bash", "-c", launch, BROWSER, *arguments],
            pass_fds=(commands, events),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(commands)
        os.close(events)
        self.number, self.heard, self.session = 0, b"", None
        self.loaded = False
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.ask("Page.enable")

    def hear(self):
        while b"\0" not in self.heard:
            piece = os.read(self.events, 1 << 20)
            if not piece:
                raise SystemExit("the browser ended")
            self.heard += piece
        message, self.heard = self.heard.split(b"\0", 1)
        message = json.loads(message)
        # An event can come before the reply to the request that caused it.
        self.loaded = self.loaded or message.get("method") == "Page.loadEventFired"
        return message

    def ask(self, method, **parameters):
        signal.alarm(90)  # a browser that says nothing more must not hold up the tests
        self.number += 1
        question = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            question["sessionId"] = self.session
        os.write(self.commands, json.dumps(question).encode() + b"\0")
        while True:
            message = self.hear()
            if message.get("id") == self.number:
                if "error" in message:
                    raise SystemExit(f"{method}: {message['error']}")
                return message["result"]

    def open(self, page):
        self.loaded = False
        self.ask("Page.navigate", url=page)
        while not self.loaded:
            self.hear()

    def value(self, expression):
        """The value of the expression, or of its promise."""
        answer = self.ask("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in answer:
            raise SystemExit(f"{expression}: {answer['result'].get('description')}")
        return answer["result"].get("value")

    def screen(self, width, scheme, medium=""):
        self.ask(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=900,
            screenWidth=width,
            screenHeight=900,
            deviceScaleFactor=1,
            mobile=width < 700,
        )
        self.ask(
            "Emulation.setEmulatedMedia",
            media=medium,
            features=[
                {"name": "prefers-color-scheme", "value": scheme},
                {"name": "prefers-reduced-motion", "value": "reduce"},
            ],
        )

    def press(self, key, code, text="", shift=False):
        for kind in ("keyDown", "keyUp"):
            self.ask(
                "Input.dispatchKeyEvent",
                type=kind,
                key=key,
                code=key,
                modifiers=8 if shift else 0,
                windowsVirtualKeyCode=code,
                text=text if kind == "keyDown" else "",
            )

    def picture(self, name):
        if PICTURES:
            with open(os.path.join(PICTURES, name), "wb") as file:
                file.write(base64.b64decode(self.ask("Page.captureScreenshot", format="png")["data"]))

    def end(self):
        self.session = None
        self.ask("Browser.close")
        self.process.wait(timeout=20)
