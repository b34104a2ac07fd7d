# Checks of the service's page as an on-call engineer uses it: finding out why a job has failed, and acting on it. page.py
# follows, with the functions that these use, and page.rs stores the jobs.
ODD_JOB = "-it's  $(a) `b` \\ <i>"
ODD_CRONTAB = "/etc/my jobs/it's; echo"


def row(name):
    return f'[data-name="{name}"]'


def finds(page, typed, names, rows=".job"):
    page.filter(typed)
    found = f"[...document.querySelectorAll('{rows}')].map((row) => row.key).sort().join('|')"
    yield from page.until(f"{found} === {json.dumps('|'.join(sorted(names)))}", f"{typed} does not find just {names}")


def causes(page):
    """A row has the error and not the end of its trace, and keeps the failure and its host during the next run."""
    page.open(f"{EVERYBODY}/#view=jobs")
    for name, texts in {
        "node": ["exit code 1 on web-1\nError: ECONNREFUSED warehouse\n"],
        "java": ["--max-hold is over\nCaused by: java.net.ConnectException: refused\n"],
        "python": ["exit code 137 on web-1\nprobably killed by the signal KILL\nKeyError: 'price'\n"],
        "again": ["exit code 3 on web-1\nrunning for ", "on web-2\n"],
        "gone": ["vanished at an unknown time; it started 1 h"],
    }.items():
        for text in texts:
            yield from page.shows(text, f"{row(name)} summary")
    yield from page.shows("read the log on web-1. Only a job with --keep-stderr", row("again"))
    yield from page.shows("It wrote nothing to stderr, so read the log on web-1.\n", row("quiet"))
    yield from fits(page, "failures")


def search(page):
    """The filter finds phrases in all that a row can show, and says where if the closed row hides them."""
    page.open(f"{EVERYBODY}/#view=jobs")
    for typed, names in {
        "econnrefused": ["node"],
        "exit code 1": ["node"],
        '"exit code 3"': ["again"],
        "failed, web-2": ["again"],
        "failed web-2": [],
        "new disk": ["python"],
        "Pool.java": ["java"],
    }.items():
        yield from finds(page, typed, names)
    yield from page.shows("at shop.Pool.open(Pool.java:7)", ".match")
    page.filter("failed web-2")
    yield from page.shows("put commas between")

    leader = ask("POST", "/v1/elections/scheduler/lead?client=node-2")
    hear(leader, "held")
    page.open(EVERYBODY)
    yield from finds(page, "leader, node-2", ["scheduler"], ".lock")
    page.click(".break")
    yield from page.shows("Don't use this for a hand-over", "dialog")
    page.picture("leader-dialog.png")
    page.click("#cancel")
    yield from finds(page, "no leader", [], ".lock")
    leader.close()
    yield from page.shows("The service forgets this election at ", ".lock")
    page.click("#limits summary")
    yield from page.shows("since its own start")


def command(page):
    """A shell takes the copied command apart into the path and the name, and it has no flag that is unknown."""
    page.open(f"{EVERYBODY}/#view=jobs")
    yield from page.shows("fencepost cron /etc/fencepost/crontab --run node", row("node"))
    yield from page.shows("fencepost run --rerun --tick ", row("java"))
    yield from page.shows("with the job's usual store, directory and flags", row("java"))
    yield from finds(page, "$(a)", [ODD_JOB])
    page.value("navigator.clipboard.writeText = async (text) => { window.clipped = text; }")
    page.click(".copy")
    yield from page.shows("Copied", ".copy")
    script = f"fencepost() {{ printf '%s\\n' \"$@\"; }}; {page.value('clipped')}"
    words = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False).stdout.splitlines()
    if words[:-1] != ["cron", "--ttl=$(a)", ODD_CRONTAB, f"--run={ODD_JOB}", "--tick"]:
        yield f"the command has the words {words}"


def pausing(page):
    """A job is paused and resumed without a mouse, and its row says by whom."""
    page.open(f"{EVERYBODY}/#view=jobs")
    yield from page.shows("Pause", row("node"))
    page.value("""document.querySelector('[aria-label="Pause node"]').focus()""")
    page.press("Enter", 13, "\r")
    page.value("document.getElementById('duration').select()")
    page.type("400d")
    page.press("Enter", 13, "\r")
    yield from page.shows("must last between 10 ms and 365 days", "#answer")
    page.value("document.getElementById('duration').select()")
    page.type("1.5 Hours")
    yield from page.until("!answer.innerText", "the refusal outlasts the text that it was about")
    page.press("Tab", 9)
    page.type(EVIL)
    yield from fits(page, "pause-dialog")
    page.press("Enter", 13, "\r")
    yield from page.shows(EVIL, f"{row('node')} .next")
    yield from page.shows("by a client at 127.0.0.1", f"{row('node')} .next")
    yield from page.shows("ECONNREFUSED", row("node"))
    left = json.load(ask("GET", "/v1/jobs/node"))["pause"]["until_unix_ms"] / 1000 - time.time()
    if not 5300 < left <= 5400:
        yield f"the pause ends in {left} s"

    if page.at() != "Resume node":
        yield f"after the dialog the focus is at {page.at()}"
    page.press("Enter", 13, "\r")
    yield from page.shows(EVIL, "dialog")
    page.press("Tab", 9)
    page.press("Enter", 13, "\r")
    yield from page.shows("failed", f"{row('node')} .name")
    page.click(f"{row('node')} summary")
    yield from page.shows("ended its last pause on ", row("node"))


def retry(page):
    """Between two attempts, the row doesn't take the next tick for the next run."""
    begin = json.dumps({"schedule": f"0 {(time.gmtime().tm_hour + 12) % 24} * * *", "attempts": 3})
    owner = json.load(ask("POST", "/v1/jobs/retried/begin", begin))["owner"]
    ask("POST", "/v1/jobs/retried/finish", json.dumps({"owner": owner, "outcome": "failed"})).read()
    page.open(f"{EVERYBODY}/#view=jobs")
    yield from page.shows("next tick in ", row("retried"))
    yield from page.shows("a retry may come first: 2 attempts left", row("retried"))
    yield from page.shows("fencepost rerun-job --tick ", row("retried"))


def warnings(page):
    """The page names a holder's other lock, follows a token's permissions, and shows an outage in each view at once."""
    page.open(WITH_TOKENS)
    yield from page.log_in("writer-789abcdef")
    yield from page.shows("right", "#locks")
    page.click('[aria-label="Break left"]')
    yield from page.shows("The same process also holds right.", "dialog")
    with open(ARGUMENT, "w") as tokens:
        tokens.write("writer writer-789abcdef read\n")
    refused = "fetch('v1/locks', {method: 'OPTIONS', headers: {Authorization: 'Bearer writer-789abcdef'}})"
    yield from page.until(f"(await {refused}).status === 403", "the service has not read the tokens again")
    page.click("#send")
    yield from page.until("!document.querySelector('.break').checkVisibility()", "a reader keeps the buttons")

    page.open(f"{EVERYBODY}/#view=jobs")
    yield from page.shows("Live", "#state")
    problem = json.dumps({"type": "/problems/unavailable", "title": "It is down", "detail": "wait"})
    down = f"path === 'v1/jobs' ? new Promise(() => {{}}) : Response.json({problem}, {{ status: 503 }})"
    page.value(f"window.fetch = async (path) => {down}")
    yield from page.shows("Cannot read the jobs. It is down", "#state")


def lease(page):
    """A lease doesn't run down between two lists, since its holder may have renewed it."""
    holding = hold("steady", "ci-1", "held")
    page.open(EVERYBODY)
    yield from page.shows("steady", "#locks")
    page.value("""{
      const { fetch } = window;
      window.fetch = async (path, request) => {
        if (path !== 'v1/locks') return fetch(path, request);
        const list = await (await fetch(path, request)).json();
        for (const lock of list) for (const holder of lock.holders) holder.expires_in_ms = 1000;
        return Response.json(list);
      };
    }""")
    page.click('[aria-label="Break steady"]')
    text = "document.querySelector('dialog').innerText"
    yield from page.until(f"/since \\d+:\\d+:\\d+ [^]*lease: 1 s left as of /.test({text})", "the times are wrong")
    leases = page.value(f"new Promise((done) => setTimeout(() => done({text}.match(/lease: (?!1 s).*/)), 2500))")
    if leases:
        yield f"the dialog has counted down to {leases}"
    holding.close()


def address(page):
    """A reload keeps the order and the filter, also after the link that skips to the locks."""
    page.open(EVERYBODY)
    yield from page.shows("Live", "#state")
    page.filter("again")
    page.value("order.value = 'since'; order.dispatchEvent(new Event('change'))")
    page.click(".skip")
    page.reload()
    if (kept := page.value("[order.value, window.filter.value]")) != ["since", "again"]:
        yield f"after a reload, the order and the filter are {kept}"


def limits(page):
    """The page doesn't pass off a part as the whole, nor the store's outage as that of the service."""
    page.open(EVERYBODY)
    yield from page.shows("since", "#changes")
    for number in range(210):
        ask("POST", f"/v1/locks/orders%2F{number}/take", '{"ttl": "10m"}').read()
    yield from page.shows("the page shows the last 200", "#changed")

    problem = {"type": "/problems/unavailable", "title": "It is down", "detail": "check that the server is running"}
    page.value(f"window.fetch = async () => Response.json({json.dumps(problem)}, {{ status: 503 }})")
    yield from page.shows("check that the store is running", "#state")

    page.open(f"{WITH_TOKENS}/#view=jobs")
    yield from page.log_in("0123456789abcdef")
    yield from page.shows("No job that this token may see")
