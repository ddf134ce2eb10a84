// Adds to pages that work without it: live updates, keys, and forms that need no button.
"use strict";

document.documentElement.classList.add("scripted");

// -- live updates: load the page again, and change what differs ----------------------------------

const OFFLINE_AFTER = 2; // failed requests
const ANSWER_MS = 15000;
let failures = 0;

function interval() {
  const given = document.querySelector("[data-live]:not([data-live=''])");
  return given ? Number(given.dataset.live) : 0;
}

function isInUse(node) {
  // Somebody fills in a form here, or has marked this text. A form keeps its field "once", by which
  // the server recognizes a second submission.
  if (node instanceof Element) return node.matches(".menu[open], select:focus, [type=hidden][name=once]");
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(node, true);
}

const keyOf = (node) => `${node.nodeName}#${node.getAttribute?.("id") ?? ""}`;

// Elements stay what they are, and so do focus, scroll positions, open details and typed text.
function update(old, fresh) {
  if (old.isEqualNode(fresh) || isInUse(old)) return;
  if (!(old instanceof Element)) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  updateChildren(old, fresh);
}

function updateChildren(old, fresh) {
  const isBlank = (node) => node instanceof Text && /^\n+$/.test(node.data);
  const counts = (node) => !isBlank(node) && !node.hasAttribute?.("data-keep");
  const left = [...old.childNodes].filter(counts);
  for (const child of [...fresh.childNodes].filter(counts)) {
    const key = keyOf(child);
    const at = left.findIndex((each) => keyOf(each) === key);
    if (at < 0) {
      const space = isBlank(child.previousSibling) ? ["\n"] : [];
      if (left.length) left[0].before(...space, child);
      else old.append(...space, child);
    } else {
      for (const gone of left.splice(0, at)) gone.remove();
      update(left.shift(), child);
    }
  }
  for (const gone of left) gone.remove();
  old.normalize();
}

async function refresh() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(ANSWER_MS) });
  if (response.redirected) return location.replace(response.url); // such as to the login
  // Another kind of page has come or gone: the cluster answers again, or the run was deleted.
  const isError = Boolean(document.getElementById("error"));
  if (response.status === 404 || (isError && response.status !== 503)) return location.reload();
  if (!response.ok && !isError) throw new Error(response.statusText);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  update(document.getElementById("main"), page.getElementById("main"));
}

async function follow() {
  while (interval()) {
    await new Promise((done) => setTimeout(done, interval() * Math.min(10, 1 + failures)));
    if (document.hidden) {
      await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
    }
    try {
      await refresh();
      failures = 0;
    } catch {
      failures += 1;
    }
    document.querySelector(".offline").hidden = failures < OFFLINE_AFTER;
  }
}

// -- keys ----------------------------------------------------------------------------------------

function move(by) {
  const links = [...document.querySelectorAll(".runs .id a, .timeline summary")];
  const at = links.indexOf(document.activeElement);
  links[Math.max(0, Math.min(links.length - 1, at + by))]?.focus();
}

document.addEventListener("keydown", (event) => {
  const menu = document.querySelector(".menu[open]");
  if (event.key === "Escape" && menu) {
    menu.removeAttribute("open");
    menu.querySelector("summary").focus();
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches("input, textarea, select")) return;
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector(".search [type=search]")?.focus();
  }
  if (event.key === "j") move(1);
  if (event.key === "k") move(-1);
});

// -- forms and menus -----------------------------------------------------------------------------

// Arrow keys and letters change a closed menu at each press, so such a choice waits for Enter.
let isKeyDown = false;
document.addEventListener("keydown", (event) => {
  const form = event.target.closest("form[data-submit-on-change]");
  if (!form || !event.target.matches("select")) return;
  if (event.key === "Enter" && document.documentElement.classList.contains("choosing")) {
    event.preventDefault();
    form.requestSubmit();
  }
  isKeyDown = true;
  setTimeout(() => (isKeyDown = false));
});

// If the next page loads quickly, it gets the second half of a double click.
let hasBeenClicked = false;
document.addEventListener("click", (event) => {
  if (event.detail > 1 && !hasBeenClicked) event.preventDefault();
  else hasBeenClicked = true;
}, true);

document.addEventListener("change", (event) => {
  const filters = event.target.closest("form[data-submit-on-change]");
  if (filters && isKeyDown) document.documentElement.classList.add("choosing");
  else filters?.requestSubmit();
  // The server draws the fields of the chosen member of a union.
  if (event.target.matches("[data-redraw]")) event.target.nextElementSibling.click();
});

if (document.querySelector("[list=zones]")) {
  const zones = new Set([Intl.DateTimeFormat().resolvedOptions().timeZone, "UTC", ...Intl.supportedValuesOf("timeZone")]);
  document.getElementById("zones").append(...[...zones].map((zone) => new Option(zone)));
}

document.addEventListener("click", (event) => {
  for (const menu of document.querySelectorAll(".menu[open]")) {
    if (!menu.contains(event.target)) menu.removeAttribute("open");
  }
});

document.addEventListener("toggle", (event) => {
  if (event.target.matches(".menu[open]")) event.target.querySelector("form input:not([type=hidden]), textarea")?.focus();
}, true);

// The address names the open groups, so that they are still open after a reload.
document.addEventListener("toggle", ({ target }) => {
  if (!target.matches(".group[id^=page-]")) return;
  const here = new URL(location.href);
  if (!target.open) here.searchParams.delete(target.id);
  else if (!here.searchParams.has(target.id)) here.searchParams.set(target.id, 1);
  history.replaceState(null, "", here);
}, true);

document.addEventListener("mouseover", ({ target }) => {
  if (target.matches("time")) target.title = new Date(target.dateTime).toLocaleString([], { timeZoneName: "short" });
});

// What an action did is said once. If this page is the answer to a form, replacing its entry in the
// history also lets Back and Reload fetch the page, instead of asking to send the form again.
const address = new URL(location.href);
address.searchParams.delete("did");
history.replaceState(null, "", address);

follow();
