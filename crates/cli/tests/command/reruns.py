# Prints the command that each job's row on the service's page offers, as JSON. It follows browser.py.
import tempfile

COMMANDS = """(async () => {
  while (!document.querySelector('.job')) await new Promise((done) => setTimeout(done, 20));
  const rows = [...document.querySelectorAll('.job')];
  return Object.fromEntries(rows.map((row) => [row.dataset.name, row.querySelector('.command code')?.textContent]));
})()"""

with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
    browser = Browser(profile)
    browser.open(PAGE)
    print(json.dumps(browser.value(COMMANDS)))
    browser.end()
