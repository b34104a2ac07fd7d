# Checks of the service's page during incidents: outages, restarts, crashes and revocations. page.py follows, with the
# functions that these use.
import pathlib
import socket
import urllib.parse

STATE = "document.getElementById('state').innerText"
IN_SIGHT = "((box) => box.height > 0 && box.top >= 0 && box.bottom <= innerHeight)"


def stall(seconds):
    """Makes Redis, whose URL is the argument, hold back all answers."""
    server = urllib.parse.urlsplit(ARGUMENT)
    with socket.create_connection((server.hostname, server.port)) as connection:
        connection.sendall(f"CLIENT PAUSE {seconds * 1000} ALL\r\n".encode())
        if connection.recv(5) != b"+OK\r\n":
            raise SystemExit("Redis does not pause")


def run_job(name, outcome, exit_code=0):
    begin = '{"schedule": "* * * * * *", "time_zone": "UTC"}'
    while (begun := json.load(ask("POST", f"/v1/jobs/{name}/begin", begin))).get("owner") is None:
        time.sleep(0.2)
    end = json.dumps({"owner": begun["owner"], "outcome": outcome, "exit_code": exit_code})
    if (finished := ask("POST", f"/v1/jobs/{name}/finish", end)).status != 204:
        raise SystemExit(finished.read())


def restart(page):
    """The lock `older` was taken before the service started, which is no change."""
    page.open(EVERYBODY)
    yield from page.shows("older", "#locks")
    yield from page.shows("No changes seen since", "#changes")


def outage(page):
    """The jobs show their age during an outage, wherever the page is scrolled to, and catch up right after it."""
    for number in range(6):
        run_job(f"job-{number:02}", "succeeded")
    page.ask("Emulation.setDeviceMetricsOverride", width=360, height=600, deviceScaleFactor=1, mobile=True)
    page.open(f"{EVERYBODY}/#view=jobs")
    yield from page.shows("6 jobs")
    page.value("scrollTo(0, 300)")
    stall(12)
    yield from page.shows(" s old, so later runs and failures are missing")
    if page.value(STATE) == "Live" or page.value(
        "/ s ago|next tick in/.test(document.getElementById('jobs').innerText)"
    ):
        yield f"an old list of jobs looks live: {page.value('document.body.innerText')[:600]}"
    if not page.value(f"scrollY > 0 && {IN_SIGHT}(document.getElementById('age').getBoundingClientRect())"):
        yield "the age has scrolled out of sight"
    page.picture("outage.png")

    # Only the request that the outage has held up is slow, so the one after it must come at the usual time.
    yield from page.until("document.getElementById('jobs').innerText.includes(' s ago')", "the jobs stay old")
    run_job("job-00", "failed", 3)
    failed_at = time.monotonic()
    yield from page.shows("exit code 3", "[data-name=job-00] summary")
    if (took := time.monotonic() - failed_at) > 9:
        yield f"the failure appears after {took} s"
    yield from page.shows("Live", "#state")
    page.screen(1280, "light")


def late_change(page):
    """A lease ends during an outage, so the service cannot know when. The time at which it found out would mislead."""
    page.open(EVERYBODY)
    yield from page.shows("since", "#changes")
    holding = ask("POST", "/v1/locks/brief/hold?client=ci-1&ttl=4s")
    yield from page.shows("ci-1 got brief", "#changes")
    stall(11)
    yield from page.shows("later ones may be missing", "#changes")
    yield from page.shows("ci-1 no longer holds brief", "#changes")
    line = page.value("document.querySelector('#changes .freed').innerText")
    if not line.startswith("between "):
        yield f"a change during an outage has an exact time: {line}"
    holding.close()


def background_tab(page):
    """A hidden tab asks for nothing, so its first frame afterwards must show the list's age. Then it catches up."""
    page.open(EVERYBODY)
    yield from page.shows("Live", "#state")
    window = page.ask("Browser.getWindowForTarget")["windowId"]
    page.ask("Browser.setWindowBounds", windowId=window, bounds={"windowState": "minimized"})
    yield from page.until("document.hidden", "the tab is not hidden")
    holding = hold("meanwhile", "ci-1", "held")
    time.sleep(9)  # a list is old after 8 s
    page.value(f"""{{
      const {{ fetch }} = window, resumed = new Promise((done) => (window.resume = done));
      window.fetch = (path, request) => resumed.then(() => fetch(path, request));
      document.addEventListener('visibilitychange', () => requestAnimationFrame(() => (window.firstState = {STATE})));
    }}""")
    page.ask("Browser.setWindowBounds", windowId=window, bounds={"windowState": "normal"})
    yield from page.until("window.firstState?.startsWith('Waiting')", "a tab that was hidden looks live")
    page.value("resume()")
    yield from page.shows("meanwhile", "#locks")
    yield from page.shows("Live", "#state")
    holding.close()


def open_dialog(page):
    """The dialog follows its lock: it knows of a new waiter, shows its age, and takes no held lock for a free one."""
    readers = [json.load(ask("POST", "/v1/locks/shelf/take", '{"shared": true, "ttl": "10m"}')) for _ in range(2)]
    page.open(EVERYBODY)
    yield from page.shows("shelf", "#locks")
    page.click('[aria-label="Break shelf"]')
    yield from page.shows("Nobody waits for the lock", "dialog")
    waiting = hold("shelf", "writer", "waiting")
    yield from page.shows("The next waiter gets the lock", "dialog")

    page.value("window.realFetch = fetch; window.fetch = () => Promise.reject(new TypeError('the service is down'))")
    yield from page.shows(" s old, so the holders and waiters may have changed", "dialog")
    page.picture("old-dialog.png")
    page.value("window.fetch = realFetch")
    yield from page.until("!document.querySelector('dialog').innerText.includes(' old')", "the dialog stays old")

    ask("POST", "/v1/locks/shelf/release", json.dumps({"owner": readers[0]["owner"]})).read()
    yield from page.shows("holders have changed", "dialog")
    waiting.close()


def pending_break(page):
    """The answer to a break whose dialog was closed appears above the list, and leaves the next dialog alone."""
    streams = [hold(name, "ci-1", "held") for name in ("first", "second")]
    page.open(EVERYBODY)
    yield from page.shows("second", "#locks")
    page.value("""{
      const { fetch } = window, resumed = new Promise((done) => (window.resume = done));
      window.fetch = (path, request) => request.method === 'POST' ? resumed.then(() => fetch(path, request)) : fetch(path, request);
    }""")
    page.click('[aria-label="Break first"]', "#send")
    yield from page.shows("cannot be called back", "dialog")
    page.click("#cancel", '[aria-label="Break second"]')
    yield from page.shows("Break first: The request has been sent", "#find")
    page.value("resume()")
    yield from page.shows("Break first: The lock was broken", "#find")
    page.picture("pending.png")
    if not page.value("document.querySelector('dialog[open]')?.innerText.match(/Break second[^]*Cancel/) != null"):
        yield "the answer has gone to the wrong dialog"

    # After an error, the reason stays, and Enter tries again.
    page.value("""{
      const { fetch } = window;
      window.fetch = (path, request) => {
        if (request.method !== 'POST') return fetch(path, request);
        window.fetch = fetch;
        return Promise.reject(new TypeError('the connection broke'));
      };
      document.getElementById('reason').focus();
    }""")
    page.type("hangs\ton NFS")
    page.press("Enter", 13, "\r")
    yield from page.shows("Trying again is safe", "dialog")
    page.press("Enter", 13, "\r")
    yield from page.shows("broke second: hangs on NFS", "#breaks")
    yield from page.until("!document.querySelector('dialog').open", "the dialog stays")
    for stream in streams:
        stream.close()


def unseen_election(page):
    """An election far down the list is known without scrolling there, also to a page that opens after its leader died."""
    for number in range(300):
        ask("POST", f"/v1/locks/orders%2F{number}/take", '{"ttl": "10m"}').read()
    leader = ask("POST", "/v1/elections/solo/lead?client=web-1&word=10.0.0.7:8080")
    hear(leader, "held")
    page.open(EVERYBODY)
    for text in ("leader", "10.0.0.7"):
        page.filter(text)
        yield from page.shows("leader 10.0.0.7:8080", "#locks")
        yield from page.shows("1 of 301 locks")
    page.filter("")
    yield from page.shows("orders/0", ".lock")
    leader.close()
    yield from page.shows("solo\n\nno leader", ".lock")
    page.reload()
    yield from page.shows("web-1 was last seen leading", ".lock")


def revocation(page):
    """After a revocation, the page shows nothing that only the old token could see. The argument is the token file."""
    limited = "ci limited-89abcdef read ci/\n"
    tokens = pathlib.Path(ARGUMENT)

    def take(name):
        headers = {"Authorization": "Bearer writer-789abcdef"}
        connection = http.client.HTTPConnection(WITH_TOKENS.removeprefix("http://"), timeout=20)
        connection.request("POST", f"/v1/locks/{name}/take", headers=headers)
        connection.getresponse().read()

    page.open(WITH_TOKENS)
    yield from page.log_in("full-56789abcdef")
    yield from page.shows("No changes seen since", "#changes")
    take("payroll/1")
    yield from page.shows("got payroll/1", "#changes")
    tokens.write_text(f"writer writer-789abcdef write\n{limited}")
    yield from page.shows("does not know this token", "#login")
    yield from page.log_in("limited-89abcdef")
    yield from page.shows("No changes seen since", "#changes")
    take("payroll/2")
    take("ci/1")
    yield from page.shows("got ci/1", "#changes")
    if page.value("document.body.outerHTML.includes('payroll')"):
        yield f"the page shows what only the revoked token could see: {page.value('document.body.innerText')}"


def names(page):
    """The filter puts an exact match first and finds decomposed letters, and the dialog of a crowd shows its name."""
    spaced = ["a b", "a  b"]
    decomposed = "\u1112\u1161\u11ab"
    streams = [hold(name, "ci-1", "held") for name in [*spaced, decomposed, "a/report", "report"]]
    for number in range(25):
        ask("POST", "/v1/locks/crowd/take", json.dumps({"shared": True, "client": f"reader-{number}"})).read()
    page.open(EVERYBODY)
    for typed, first in {
        "\ud55c": decomposed,
        "report": "report",
        "a  b": "a  b",
        "a b": "a b",
        "crowd": "crowd",
    }.items():
        page.filter(typed)
        condition = f"document.querySelector('.lock h2')?.innerText === {json.dumps(first)}"
        yield from page.until(condition, f"the filter {typed} does not put {first} first")
    page.click(".break")
    if not page.value(f"{IN_SIGHT}(document.getElementById('question').getBoundingClientRect())"):
        yield "the dialog hides the lock's name"
    page.picture("crowd.png")
    page.click("#cancel")

    page.filter("orders/")
    yield from page.shows("orders/0", ".lock")
    page.value("document.querySelectorAll('.break')[40].focus()")
    for _ in range(20):
        page.press("Tab", 9, shift=True)
        if page.value("document.activeElement.getBoundingClientRect().top < document.forms.find.offsetHeight"):
            yield f"{page.at()} has the focus behind the filter"

    # Far down in the list, a new filter still brings its best match into sight.
    page.filter("orders/1")
    yield from page.shows("111 of ", "#count")
    if not page.value(f"{IN_SIGHT}(document.querySelector('.lock').getBoundingClientRect())"):
        yield "the exact match is above the screen"
    for stream in streams:
        stream.close()


def reading_jobs(page):
    """The filter finds states and earlier hosts, and a new list disturbs neither the focus nor a selection."""
    page.ask("Emulation.setTimezoneOverride", timezoneId="Asia/Seoul")
    page.open(f"{EVERYBODY}/#view=jobs")
    for typed, name in {
        "failed": "nightly-report",
        "paused": "backup",
        "overdue": "invoices",
        "<b>db, night": "nightly",
    }.items():
        page.filter(typed)
        yield from page.shows(name, ".job")
        yield from page.shows("1 of 5 jobs")
    page.filter("")
    yield from page.shows("reindex", "#jobs")
    page.click("[data-name=nightly-report] summary")
    yield from page.shows(":00:00 GMT+9", ".runs time")
    page.value("""{
      document.querySelector('[data-name=nightly-report] summary').focus();
      getSelection().selectAllChildren(document.querySelector('.stderr'));
    }""")
    run_job("added", "failed", 1)
    yield from page.shows("added", ".job")
    if "nightly-report" not in page.at() or "no paper" not in page.value("String(getSelection())"):
        yield "a new job has taken the focus or the selection away"

    # The hint about an edit is only for a line that no host has.
    yield from page.shows("forget-job", "[data-name^=invoices]")
    page.value("""{
      const { fetch } = window;
      window.fetch = async (path, request) => {
        const answer = await fetch(path, request);
        if (path !== 'v1/jobs') return answer;
        return Response.json((await answer.json()).map((job) => ({ ...job, unnamed_in_crontab: true })));
      };
    }""")
    yield from page.until(
        "!document.body.innerText.includes('forget-job')", "a line that a host has is blamed on an edit"
    )
