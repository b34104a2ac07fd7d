"""A web service with workers, which the test of three hosts runs under `fencepost elect`.

Usage: service.py PORT VERSION. It finishes its requests after TERM, reads the file `config` again after HUP, and hangs
after USR1. Other files in its directory tell it to crash at the start, and tell the test what it has done.
"""

import fcntl
import os
import signal
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer

port, version = sys.argv[1:]
config = Path("config").read_text()
stopping = False


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status = 200
        if self.path == "/slow":
            # Like the workers of real servers, this one dies of a signal that was meant for its parent.
            work = "touch working; until test -e gate; do sleep 0.05; done; rm working gate"
            status = 200 if subprocess.call(["sh", "-c", work]) == 0 else 500
        body = f"{port} {os.getpid()} {os.environ['FENCEPOST_TERM']} {version} {config}".encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def reload(*_: object) -> None:
    global config
    config = Path("config").read_text()


def stop(*_: object) -> None:
    global stopping
    stopping = True


def hang(*_: object) -> None:
    time.sleep(1000)


if Path("broken").exists():
    sys.exit(1)
try:
    fcntl.flock(os.open("only-one", os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    Path("overlap").touch()

signal.signal(signal.SIGHUP, reload)
signal.signal(signal.SIGTERM, stop)
signal.signal(signal.SIGUSR1, hang)

ThreadingTCPServer.allow_reuse_address = True
with ThreadingTCPServer(("127.0.0.1", int(port)), Handler) as server:  # its end waits for the open requests
    server.timeout = 0.1
    while not stopping:
        server.handle_request()
    Path("draining").touch()
