// Builds elements, and brings those on the screen up to date. What users wrote goes into the page as text nodes only.

const $ = (id) => document.getElementById(id);

/** Leaves out children that are `false`, `null`, `undefined` or empty, so that a child can have a condition. */
function make(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children.filter(Boolean));
  return element;
}

/** Gives an element an identity, by which `update` finds it again when its neighbours change. */
const keyed = (key, element) => Object.assign(element, { key });

/** Neutralizes invisible characters, and those that change the direction of the text after them. */
const plain = (text) => text.replace(/[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/gu, "\ufffd");

/** Text that a user wrote. */
const written = (text) => make("bdi", "", plain(text));

const code = (text) => make("code", "", written(text));
const note = (text) => text && make("small", "", written(text));

/** The text of an element that is not on the page, with spaces between the parts that have lines of their own. */
function textOf(node) {
  if (!node || node instanceof Text) return node?.data ?? "";
  const text = [...node.childNodes].map(textOf).join("");
  return node.matches("bdi, code, q") ? text : ` ${text} `;
}

/** The name of a lock or job. Repeated spaces are marked, since they make it a different name. */
function writtenName(name) {
  const parts = plain(name).split(/(^ +| {2,})/);
  return make("bdi", "", ...parts.map((part, place) => (place % 2 ? make("span", "spaces", part) : part)));
}

/** A screen reader repeats a status each time that it is set. */
function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

/** The keys of the `details` that the user has opened. Closed ones get no content, which keeps long lists quick. */
const opened = new Set();

function disclosure(key, className, summary, drawContent) {
  const details = keyed(key, make("details", className, summary, opened.has(key) && drawContent()));
  details.open = opened.has(key);
  return details;
}

/**
 * Makes the children of `parent` look like `fresh`. It changes only what differs, because replacing an element would
 * take away the focus, and the selection of somebody who is copying an error message.
 */
function update(parent, fresh) {
  const focused = parent.contains(document.activeElement) && document.activeElement;
  patchChildren(parent, fresh);
  if (focused && focused !== document.activeElement) (focused.isConnected ? focused : parent).focus({ preventScroll: true });
}

function patchChildren(parent, fresh) {
  const keyOf = (node, place) => `${node.nodeName} ${node.key ?? place}`;
  const unused = new Map([...parent.childNodes].map((node, place) => [keyOf(node, place), node]));
  const wanted = fresh.map((node, place) => {
    const old = unused.get(keyOf(node, place));
    unused.delete(keyOf(node, place));
    return old ? patch(old, node) : node;
  });
  const kept = new Set(wanted);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();

  // Moving an element has the same effect as replacing it, so the others move around the one that is in use.
  const selection = getSelection();
  const inUse = selection.isCollapsed ? document.activeElement : selection.anchorNode;
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next || node.contains(inUse)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function patch(old, fresh) {
  if (old === fresh || old.isEqualNode(fresh)) return old;
  if (old instanceof Text) return Object.assign(old, { data: fresh.data });

  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    // The user decides what is open.
    if (name === "open" || old.getAttribute(name) === fresh.getAttribute(name)) continue;
    if (name === "style") old.style.cssText = fresh.style.cssText; // the security policy forbids setting the attribute
    else if (fresh.hasAttribute(name)) old.setAttribute(name, fresh.getAttribute(name));
    else old.removeAttribute(name);
  }
  patchChildren(old, [...fresh.childNodes]);
  return old;
}
