# Prints each fault of the service's page in a browser on a line. It follows browser.py. PAGE has the functions to call,
# the addresses of a service for everybody and of one with tokens, and an argument for those functions.
import http.client
import tempfile
import time

LOOKS, EVERYBODY, WITH_TOKENS, ARGUMENT = PAGE.split()
EVIL = "<img src=x onerror=\"document.title='broken'\">"
GROUNDS = {"light": "rgb(253, 252, 249)", "dark": "rgb(22, 25, 29)"}

FIT = """(() => {
  const all = (selector) => [...document.querySelectorAll(selector)].filter((x) => x.checkVisibility());
  const wide = all('body *').filter((x) => x.getBoundingClientRect().right > innerWidth + 1);
  const low = all('button, summary, select').filter((x) => x.getBoundingClientRect().height < 24);
  return { page: document.documentElement.scrollWidth, ground: getComputedStyle(document.body).backgroundColor,
           wrong: [...wide, ...low].map((x) => x.outerHTML.slice(0, 80)) };
})()"""


def ask(method, path, body=None):
    connection = http.client.HTTPConnection(EVERYBODY.removeprefix("http://"), timeout=20)
    connection.request(method, path, body, {"Content-Type": "application/json"})
    return connection.getresponse()


def quoted(name):
    return "".join(f"%{byte:02x}" for byte in name.encode())


def hold(name, client, event):
    """Holds the lock, or waits for it, until the answer is closed."""
    answer = ask("POST", f"/v1/locks/{quoted(name)}/hold?client={quoted(client)}")
    hear(answer, event)
    return answer


def hear(answer, event):
    while line := answer.readline():
        if line == f"event: {event}\n".encode():
            return
    raise SystemExit(f"the service did not send {event}")


def holder(name):
    return json.load(ask("GET", f"/v1/locks/{quoted(name)}"))["holders"][0]["labels"]["client"]


class Page(Browser):
    def open(self, page):
        super().open("about:blank")  # or a change of the fragment alone would load nothing
        super().open(page)

    def until(self, condition, message):
        """Yield the message if the condition does not come true."""
        came = self.value(f"""(async () => {{
          const end = Date.now() + 15000;
          for (; Date.now() < end; await new Promise((done) => setTimeout(done, 20))) if ({condition}) return true;
        }})()""")
        if not came:
            yield f"{message}: {self.value('document.body.innerText')[:600]}"

    def shows(self, text, within="main"):
        condition = f"document.querySelector('{within}')?.innerText.includes({json.dumps(text)})"
        return self.until(condition, f"{within} does not show {text}")

    def for_the_manual(self, name, height):
        self.ask("Emulation.setDeviceMetricsOverride", width=1100, height=height, deviceScaleFactor=1, mobile=False)
        self.picture(name)
        self.screen(1280, "light")

    def type(self, text):
        self.ask("Input.insertText", text=text)

    def click(self, *selectors):
        for selector in selectors:
            self.value(f"document.querySelector({json.dumps(selector)}).click()")

    def filter(self, text):
        self.value(f"window.filter.value = {json.dumps(text)}; window.filter.dispatchEvent(new Event('input'))")

    def reload(self):
        self.loaded = False
        self.ask("Page.reload")
        while not self.loaded:
            self.hear()

    def log_in(self, token):
        faults = list(self.until("document.activeElement.id === 'token'", "the token's field has no focus"))
        yield from faults
        self.loaded = False
        self.type(token)
        self.press("Enter", 13, "\r")
        while not self.loaded and not faults:
            self.hear()

    def at(self):
        return self.value("document.activeElement.ariaLabel ?? document.activeElement.innerText")


def live(page):
    """Who comes and goes is seen without a reload, and names stay text."""
    page.open(EVERYBODY)
    yield from page.shows("Nobody holds a lock")
    yield from page.shows("No changes seen since", "#changes")
    yield from page.shows("memory", "header")
    holding = hold("backup", "ci-1", "held")
    yield from page.shows("ci-1")
    yield from page.shows(str(json.load(ask("GET", "/v1/locks/backup"))["holders"][0]["fence"]))
    waiting = [hold("backup", name, "waiting") for name in ("ci-2", "ci-3")]
    yield from page.shows("2 waiters")
    yield from page.shows("ci-2 waits for backup", "#changes")
    page.picture("live.png")
    evil = hold(EVIL, EVIL, "held")
    yield from page.shows(EVIL)
    if page.value("document.images.length") or page.value("document.title") != "Locks":
        yield "a name became a part of the page"
    if page.value("(() => { try { document.body.innerHTML = '<b>'; return true; } catch { return false; } })()"):
        yield "a script can make text into markup"
    yield from keyboard(page, holding)
    yield from page.shows("ci-2", ".holders")
    page.picture("filtered.png")
    page.filter("")
    yield from page.shows(EVIL)
    yield from page.shows(f"broke backup: {EVIL}", "#breaks")
    yield from page.shows(f"broke backup, held by ci-1: {EVIL}", "#changes")
    yield from page.shows("1 break, the last ", "#breaks")
    yield from page.shows("ci-2 got backup", "#changes")
    waiting[0].close()
    yield from page.shows("ci-2 no longer holds backup", "#changes")
    yield from fits(page, "locks")
    pasted = hold("pasted", "one\u2028two", "held")
    yield from page.shows("one\ufffdtwo got pasted", "#changes")
    pasted.close()
    waiting[1].close()
    evil.close()


def jobs(page):
    """Jobs have their own view. Those that need attention come first, and the bars show how each run went."""
    page.open(EVERYBODY)
    yield from page.shows("3", "#to-jobs")
    yield from page.shows("1 lock")
    yield from page.shows("since", "#changes")
    if page.value("document.getElementById('jobs').checkVisibility()"):
        yield "the view of the locks shows the jobs"
    yield from page.shows("reindex", ".lock")
    page.value("""document.querySelector('[aria-label="Break reindex"]').click()""")
    yield from page.shows("break --no-retry", "dialog")
    page.value("document.querySelector('dialog').close()")
    page.value("document.getElementById('to-jobs').click()")
    yield from page.shows("5 jobs, 3 need attention")
    yield from page.shows("invoices", ".job")
    for name, texts in {
        "backup": [" * * * UTC", "paused until ", "waits for <disk2>", "took 20 min"],
        "invoices-c7cc1a8e": ["overdue", "due 1 d", "manual run", "took 900 ms", "forget-job invoices-c7cc1a8e"],
        "jobs/sync": ["once per 20 h", "next in "],
        "nightly-report": ["failed", "lease lost", "--max-hold is over"],
        "reindex": ["runs too long", "running for "],
    }.items():
        for text in texts:
            yield from page.shows(text, f'[data-name="{name}"]')
    bars = page.value("""[...document.querySelectorAll('[data-name=nightly-report] .strip *')]
      .map((bar) => [bar.className, bar.offsetHeight])""")
    if [outcome for outcome, _ in bars[-2:]] != ["succeeded", "lease_lost"] or bars[-2][1] >= bars[-1][1]:
        yield f"the bars are {bars}"
    page.for_the_manual("jobs.png", 742)
    page.value("document.querySelector('[data-name=nightly-report] summary').click()")
    yield from page.shows("exit code 3 · cron@<b>db</b>", "#jobs")
    yield from page.shows("<i>no paper</i>", "[data-name=nightly-report] .stderr")
    yield from fits(page, "jobs")
    page.press("/", 191, "/")
    page.type("sync")
    yield from page.shows("1 of 5 jobs")
    page.reload()
    yield from page.shows("1 of 5 jobs")
    page.value("history.back()")
    yield from page.shows("reindex", "#locks")
    ask("POST", "/v1/locks/reindex/break", '{"reason": "hangs on NFS"}').read()
    yield from page.shows("broke reindex, held by", "#changes")


def elections(page):
    """An election shows its leader's value and its standbys, which do not rank as waiters. A plain lock has neither."""

    def lead(client, event):
        answer = ask("POST", f"/v1/elections/scheduler/lead?client={client}&word={client}:8080")
        hear(answer, event)
        return answer

    streams = [
        lead("web-1", "held"),
        lead("web-2", "waiting"),
        lead("web-3", "waiting"),
        hold("orders/1001", "shop-7", "held"),
        hold("deploy", "ci-1", "held"),
        hold("deploy", "ci-2", "waiting"),
    ]
    yield from page.shows("leader web-1:8080 term", "#locks")
    yield from page.shows("ci-2 waits for deploy", "#changes")
    yield from page.shows("web-3 stands by for scheduler", "#changes")
    yield from page.shows("2 standbys", "#locks")
    yield from page.shows("1 waiter, 2 standbys", "#count")
    yield from page.shows("deploy", ".lock")
    page.value("document.querySelector('.waiters summary').click()")
    page.for_the_manual("service.png", 530)
    yield from fits(page, "election")
    streams[0].close()
    yield from page.shows("leader web-2:8080 term", "#locks")
    if page.value("[...document.querySelectorAll('.leader')].filter((x) => x.checkVisibility()).length") != 1:
        yield "a plain lock has a leader"
    for stream in streams[1:3]:
        stream.close()
    yield from page.shows("scheduler\n\nno leader", ".lock")
    page.picture("leaderless.png")
    streams.append(lead("web-1", "held"))
    yield from page.shows("leader web-1:8080 term", "#locks")
    yield from stale(page)
    for stream in streams:
        stream.close()


def stale(page):
    """While the list fails or hangs, its rows lose their colours and their countdowns, and the page says their age."""
    color = "getComputedStyle(document.querySelector('.leader:not([hidden]) .badge')).color"
    current = page.value(color)
    page.value("window.realFetch = fetch")
    refusal = """new Response('{"detail": "the store does not answer"}', { status: 503 })"""
    for name, answer in {"refused": refusal, "late": "new Promise((done) => (window.deliver = done))"}.items():
        page.value(f"window.fetch = async (path, request) => path === 'v1/locks' ? {answer} : realFetch(path, request)")
        yield from page.shows(" s old, so its holders and leaders may be gone")
        yield from page.until("!document.body.innerText.match(/lease:|Live/)", f"a {name} list looks live")
        yield from page.shows("later ones may be missing", "#changes")
        if page.value(color) == current:
            yield f"the leader of a {name} list has its usual colour"
        page.picture(f"{name}.png")
        page.value("window.fetch = realFetch; window.deliver?.(fetch('v1/locks'))")
        yield from page.shows("Live", "#state")
        yield from page.shows("lease:", "#locks")


def keyboard(page, holding):
    """Finds a lock, looks at its waiters, and breaks it after the confirmation, without a mouse."""
    page.press("/", 191, "/")
    page.type("BACK, ci-3")
    yield from page.shows("1 of 2 locks")
    page.value("document.getElementById('order').focus()")
    for _ in range(4):  # the changes, their list, the note on elections, the waiters
        page.press("Tab", 9)
    page.press("Enter", 13, "\r")
    yield from page.shows("ci-3", ".waiters")
    page.press("Tab", 9)
    if page.at() != "Break backup":
        yield f"after the waiters comes {page.at()}"
    if page.value("getComputedStyle(document.activeElement).outlineStyle") == "none":
        yield "the focus cannot be seen"
    page.press("Enter", 13, "\r")
    yield from page.shows("ci-1", "dialog")
    page.press("Enter", 13, "\r")
    yield from page.until("!document.querySelector('dialog').open", "Enter does not cancel")
    if page.at() != "Break backup":
        yield f"after the dialog the focus is at {page.at()}"
    if holder("backup") != "ci-1":
        yield "the lock was broken without a confirmation"
    # A browser reports late that a dialog has closed, at times after the next one is open.
    page.value("""(async () => {
      const ask = document.activeElement;
      ask.click();
      document.querySelector('dialog').close();
      ask.click();
      for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
    })()""")
    page.value("document.getElementById('reason').focus()")
    page.type(EVIL)
    page.press("Tab", 9)
    page.press("Tab", 9)
    if page.at() != "Break the lock":
        yield f"the dialog has {page.at()} where it should break the lock"
    page.picture("dialog.png")
    page.press("Enter", 13, "\r")
    hear(holding, "lost")
    yield from page.until("!document.querySelector('dialog').open", "the dialog stays")
    if holder("backup") != "ci-2":
        yield "the waiter did not get the broken lock"


def fits(page, view):
    for width in (360, 768, 1280):
        for scheme, ground in GROUNDS.items():
            page.screen(width, scheme)
            seen, where = page.value(FIT), f"with the {view} at {width} px in {scheme}"
            page.picture(f"{view}-{width}-{scheme}.png")
            if seen["page"] > width or seen["wrong"]:
                yield f"{where} the page is {seen['page']} wide, and these are too wide or too low: {seen['wrong']}"
            if seen["ground"] != ground:
                yield f"{where} its ground is {seen['ground']}"
    page.screen(1280, "light")


def many(page):
    """1,000 locks are drawn and searched quickly."""
    connection = http.client.HTTPConnection(EVERYBODY.removeprefix("http://"), timeout=20)
    for number in range(1000):
        connection.request(
            "POST", f"/v1/locks/orders%2F{number}/take", '{"ttl": "10m"}', {"Content-Type": "application/json"}
        )
        connection.getresponse().read()
    page.open(EVERYBODY)
    yield from page.shows("1,000 locks")
    began = time.monotonic()
    page.press("/", 191, "/")
    page.type("orders/777")
    yield from page.shows("1 of 1,000 locks")
    if (took := time.monotonic() - began) > 3:
        yield f"the filter takes {took} s"
    if page.value("document.body.innerText.includes('fencepost.ttl')"):
        yield "the page shows an internal label"
    last = [hold("zebra", "stuck", "held"), hold("zebra", "patient", "waiting")]
    page.filter("")
    yield from page.shows("the page shows the first 1,000 locks")
    yield from page.shows("zebra", ".lock")
    for answer in last:
        answer.close()


def passwords(page):
    """No password of a URL is shown, and Break still sends the real name. The rules have their own tests."""
    page.open(EVERYBODY)
    texts = {
        "redis://tulip77@db:6379/1": "redis://***@db:6379/1",
        "x/redis%3A%2F%2Ftulip77%40h": "x/redis://***@h",
        "docker://alpine:3.19@sha256:ab": "docker://alpine:3.19@sha256:ab",
    }
    for text, shown in texts.items():
        leading = ask("POST", f"/v1/elections/-/lead?name={quoted(text)}&client={quoted(text)}&word={quoted(text)}")
        hear(leading, "held")
        yield from page.shows(f"leader {shown} term", "#locks")
        page.value(f"""document.querySelector('[aria-label="Break {shown}"]').click()""")
        page.value(f"document.getElementById('reason').value = 'moved to {text}'")
        page.value("document.getElementById('send').click()")
        hear(leading, "lost")
        leading.close()
        yield from page.shows(f"broke {shown}: moved to {shown}", "#breaks")
        yield from page.shows(f"{shown}\n\nno leader", "#locks")
    page.value("document.getElementById('to-jobs').click()")
    yield from page.shows("waits for pg://u:***@h", "#jobs")
    if page.value("document.body.outerHTML.includes('tulip77')"):
        yield f"the page has a password: {page.value('document.body.innerText')}"


def tokens(page):
    """The page asks for a token, says what it does not allow, and forgets it with the tab."""
    page.open(WITH_TOKENS)
    yield from page.log_in("a-token-of-others")
    yield from page.shows("does not know this token", "#login")
    yield from page.log_in("0123456789abcdef ")  # as it is often pasted
    yield from page.shows("only for reading", "#permissions")
    yield from page.shows("jobs/1")
    yield from page.shows("memory · namespace shop", "#store")
    page.picture("token.png")
    if page.value("document.querySelector('.break').checkVisibility()"):
        yield "the page offers to break a lock with a token for reading"
    page.value("document.getElementById('to-jobs').click()")
    yield from page.shows("1 job, 0 need attention")
    headers = {"Authorization": "Bearer writer-789abcdef", "Content-Type": "application/json"}
    connection = http.client.HTTPConnection(WITH_TOKENS.removeprefix("http://"), timeout=20)
    connection.request("POST", "/v1/jobs/jobs/new/next", '{"schedule": "0 3 * * *"}', headers)
    connection.getresponse().read()
    yield from page.shows("jobs/new", "#jobs")
    if page.value("document.querySelector('.pause').checkVisibility()"):
        yield "the page offers to pause a job with a token for reading"
    if page.value("localStorage.length + document.cookie.length"):
        yield "the token outlives the tab"


with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
    page = Page(profile)
    page.screen(1280, "light")
    wrong = [line for look in LOOKS.split(",") for line in globals()[look](page)]
    page.end()
print("\n".join(wrong), end="")
