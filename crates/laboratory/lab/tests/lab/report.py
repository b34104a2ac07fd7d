# Prints a report's defects in a browser, one on each line. It checks small and large screens, light and dark mode, the
# keyboard and printing. The test runs it after browser.py.
import tempfile

GROUNDS = {"light": "rgb(253, 252, 249)", "dark": "rgb(22, 25, 29)"}

# The elements that the keyboard can reach, in document order.
STOPS = "[...document.querySelectorAll('a[href], summary, [tabindex]')]"

FIT = """(() => {
  const right = (x) => x.getBoundingClientRect().right, edge = Math.min(innerWidth, screen.width);
  const free = [...document.querySelectorAll('body *')].filter((x) => !x.closest('.scroll, .skip'));
  const small = [...document.querySelectorAll('p, li, dd, td')].filter((x) => parseFloat(getComputedStyle(x).fontSize) < 12);
  return { page: document.documentElement.scrollWidth, screen: innerWidth, ground: getComputedStyle(document.body).backgroundColor,
           wide: free.filter((x) => right(x) > edge + 1).map((x) => x.outerHTML.slice(0, 60)), small: small.length };
})()"""

# Where the focus is, and whether that can be seen.
FOCUS = f"""(() => {{
  const at = document.activeElement, style = getComputedStyle(at), box = at.getBoundingClientRect();
  return {{ place: {STOPS}.indexOf(at), outlined: style.outlineStyle !== 'none' && parseFloat(style.outlineWidth) >= 2,
           seen: box.bottom > 0 && box.top < innerHeight && box.right > 0 && box.left < innerWidth, what: at.outerHTML.slice(0, 60) }};
}})()"""

# Labels of one drawing, two of which cover each other, or that go over its edge.
LABELS = """[...document.querySelectorAll('svg')].filter((svg) => svg.checkVisibility()).flatMap((svg) => {
  const labels = [...svg.querySelectorAll('.fault text, .clock text')].map((x) => [x.textContent, x.getBoundingClientRect()]);
  const edge = svg.getBoundingClientRect();
  const over = labels.filter(([, a]) => a.right > edge.right + 1 || a.left < edge.left - 1).map(([text]) => text);
  const covered = labels.flatMap(([one, a], n) => labels.slice(n + 1).filter(([, b]) =>
    a.left < b.right && b.left < a.right && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > a.height / 3)
    .map(([two]) => one + ' and ' + two));
  return [...over, ...covered];
})"""

# The dashed lines of late requests that cross a label, or that need scrolling although the drawing is not a wide one.
LATE = """[...document.querySelectorAll('svg .late')].filter((x) => x.checkVisibility()).flatMap((line) => {
  const a = line.getBoundingClientRect(), svg = line.closest('svg');
  const crossed = [...svg.querySelectorAll('.label')].filter((label) => {
    const b = label.getBoundingClientRect();
    return b.left < a.left && a.right < b.right && b.top < a.bottom && a.top < b.bottom;
  });
  const isHidden = a.right > innerWidth && svg.viewBox.baseVal.width <= 900;
  return [...crossed.map((label) => 'crosses ' + label.textContent), ...(isHidden ? ['is off the screen'] : [])];
})"""

# The tables and drawings that are cut off, with no hint that they can be scrolled.
WITHOUT_HINT = """[...document.querySelectorAll('.scroll')].filter((x) => x.scrollWidth > x.clientWidth + 1)
  .filter(({ previousElementSibling: hint }) => !hint.matches('.sideways') || !hint.checkVisibility())
  .map((x) => x.ariaLabel)"""

PAPER = """(() => ({
  closed: [...document.querySelectorAll('details')].filter((x) => x.lastElementChild.getBoundingClientRect().height === 0).length,
  cut: [...document.querySelectorAll('.scroll')].filter((x) => x.scrollWidth > x.clientWidth + 1).length,
  skip: [...document.querySelectorAll('.skip')].filter((x) => getComputedStyle(x).display !== 'none').length,
}))()"""


def fits(browser):
    for width in (360, 390, 768, 1280):
        for scheme, ground in GROUNDS.items():
            browser.screen(width, scheme)
            seen, where = browser.value(FIT), f"at {width} px in {scheme}"
            browser.picture(f"{width}-{scheme}.png")
            if seen["page"] > seen["screen"] or seen["screen"] > width:
                yield f"{where} the page is {seen['page']} wide"
            for what in seen["wide"]:
                yield f"{where} it goes over the edge: {what}"
            if seen["ground"] != ground:
                yield f"{where} its ground is {seen['ground']}"
            if seen["small"]:
                yield f"{where} {seen['small']} texts are too small to be read"
            for what in browser.value(WITHOUT_HINT):
                yield f"{where} this is cut off without a hint: {what}"
            for what in browser.value(LATE):
                yield f"{where} the line of a late request {what}"
            for labels in browser.value(LABELS):
                yield f"{where} labels of a drawing cover each other, or go over its edge: {labels}"


def keyboard(browser):
    browser.screen(390, "light")
    stops = browser.value(f"{STOPS}.length")
    for place in range(min(stops, 60)):
        browser.press("Tab", 9)
        focus = browser.value(FOCUS)
        if focus["place"] != place:
            yield f"Tab {place + 1} leads to {focus['what']}, which is not the next thing"
            return
        if not focus["outlined"]:
            yield f"the focus cannot be seen on {focus['what']}"
        if not focus["seen"]:
            yield f"the focus is outside of the screen: {focus['what']}"
    browser.value("document.querySelector('summary').focus()")
    for opened in (True, False):
        browser.press("Enter", 13, "\r")
        if browser.value("document.querySelector('details').open") != opened:
            yield f"Enter does not {'open' if opened else 'close'} what can be opened"
    browser.value("document.querySelector('.scroll').focus()")
    before = "document.querySelector('.scroll').scrollLeft"
    browser.press("ArrowRight", 39)
    scrolls = browser.value(
        "(() => { const x = document.querySelector('.scroll'); return x.scrollWidth > x.clientWidth; })()"
    )
    if scrolls and browser.value(f"new Promise((done) => setTimeout(() => done({before}), 500))") == 0:
        yield "the arrow keys do not move what scrolls"


def paper(browser):
    browser.screen(794, "light", "print")
    seen = browser.value(PAPER)
    browser.picture("print.png")
    for what, message in (
        ("closed", "explanations are missing on paper"),
        ("cut", "drawings or tables are cut off on paper"),
        ("skip", "links for the keyboard are on paper"),
    ):
        if seen[what]:
            yield f"{seen[what]} {message}"


with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
    browser = Browser(profile)
    browser.open(f"file://{PAGE}")
    wrong = [line for look in (fits, keyboard, paper) for line in look(browser)]
    browser.end()
print("\n".join(wrong), end="")
