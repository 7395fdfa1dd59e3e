// Live refresh, forms without a page load, chart tooltips, the live tail and searches. Links and forms work without it.
// Every text comes from the page, so this file has no language. Users' text is only ever set as `textContent`.

const REQUEST_TIMEOUT_MS = 8000;
const HEARTBEAT_MS = 5000;
const TAIL_ROWS_MAX = 200;
const TAIL_BODY_CHARS_MAX = 300;

/**
 * @param {string} selector
 * @param {ParentNode} [within]
 * @returns {HTMLElement[]}
 */
const all = (selector, within = document) => Array.from(within.querySelectorAll(selector));

/** @param {Event} event @param {string} selector @returns {HTMLElement | null} */
const closest = (event, selector) => (event.target instanceof Element ? event.target.closest(selector) : null);

/** @param {string} tag @param {string} text @param {string} [className] */
function element(tag, text, className = "") {
  return Object.assign(document.createElement(tag), { textContent: text, className });
}

/** Formats a time in the browser's zone. @param {Date} date @param {string} [form] `clock`, `exact` or none */
function localTime(date, form) {
  const text = new Date(date.getTime() - date.getTimezoneOffset() * 60000).toISOString();
  if (form === "clock") return text.slice(11, 19);
  return text.slice(0, form === "exact" ? 23 : 19).replace("T", " ");
}

/** The server writes UTC. @param {ParentNode} within */
function localizeTimes(within) {
  for (const time of all("time[datetime]", within)) {
    const date = new Date(time.getAttribute("datetime") ?? "");
    if (!Number.isNaN(date.getTime())) time.textContent = localTime(date, time.dataset.form);
  }
}

/** @param {Response} response */
async function parse(response) {
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  localizeTimes(page);
  return page;
}

// Live refresh

/**
 * Makes `node` equal to `fresh` in place, which keeps focus, selection and scroll positions.
 * @param {Node} node
 * @param {Node} fresh
 */
function morph(node, fresh) {
  if (node.nodeName !== fresh.nodeName) {
    node.parentNode?.replaceChild(fresh, node);
  } else if (node instanceof Element && fresh instanceof Element) {
    if (node instanceof HTMLDetailsElement) fresh.toggleAttribute("open", node.open);
    for (const name of node.getAttributeNames()) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
    for (const { name, value } of Array.from(fresh.attributes)) {
      if (node.getAttribute(name) !== value) node.setAttribute(name, value);
    }
    const [children, freshChildren] = [Array.from(node.childNodes), Array.from(fresh.childNodes)];
    children.slice(freshChildren.length).forEach((child) => child.remove());
    freshChildren.forEach((child, index) => (children[index] ? morph(children[index], child) : node.append(child)));
  } else if (node.nodeValue !== fresh.nodeValue) {
    node.nodeValue = fresh.nodeValue;
  }
}

/** A form must keep the subject that the user sees, so nothing is refreshed while one is open or in flight. */
const isEditing = () => document.querySelector("dialog[open], form[aria-busy]") !== null;

/** @param {boolean} isStale */
function setStale(isStale) {
  document.body.classList.toggle("is-stale", isStale);
  for (const banner of all("#stale")) banner.hidden = !isStale;
}

/** Refreshes a live page. Any other page only checks that its node still responds. @param {HTMLElement} main */
async function refresh(main) {
  const isLive = main.dataset.live !== undefined && !isEditing();
  const url = isLive ? location.href : (main.dataset.heartbeat ?? "");
  const response = await fetch(url, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  // The session has ended, or the page's subject is gone: the server's own page says which.
  if (isLive && (response.redirected || [403, 404].includes(response.status))) return location.reload();
  if (!response.ok) throw new Error(`status ${response.status}`);
  if (!isLive) return;
  const fresh = (await parse(response)).querySelector("main");
  if (!fresh) throw new Error("the response is not a console page");
  if (isEditing()) return;
  morph(main, fresh);
  for (const time of all("#stale time")) time.textContent = localTime(new Date(), "clock");
  drawCursor();
}

/** @param {HTMLElement} main */
async function keepFresh(main) {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, Number(main.dataset.live ?? HEARTBEAT_MS)));
    if (document.hidden) continue;
    await refresh(main).then(
      () => setStale(false),
      () => setStale(true),
    );
  }
}

// Forms and dialogs

/**
 * Posts a form without leaving the page, so that an error appears next to the user's input.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} submitter
 */
async function post(form, submitter) {
  const body = new URLSearchParams();
  new FormData(form, submitter).forEach((value, name) => body.append(name, String(value)));
  form.setAttribute("aria-busy", "true");
  all("[data-problem]", form).forEach((problem) => problem.remove());
  let problem = null;
  try {
    const response = await fetch(form.getAttribute("action") ?? "", { method: "POST", body });
    if (response.redirected) return location.assign(response.url);
    problem = (await parse(response)).querySelector("[data-problem]");
  } catch {
    // The notice below says that the outcome is unknown.
  }
  const unknown = document.querySelector("template#no-response");
  problem ??= unknown instanceof HTMLTemplateElement ? unknown.content.cloneNode(true) : null;
  if (problem) form.querySelector(".buttons")?.before(problem);
  form.removeAttribute("aria-busy");
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!(form instanceof HTMLFormElement) || !form.hasAttribute("data-action")) return;
  event.preventDefault();
  if (!form.hasAttribute("aria-busy")) post(form, event.submitter);
});

/** The browser's offset from UTC at a typed date, which daylight saving time may change. @param {string} text */
function utcOffsetMin(text) {
  const parts = /^\s*(\d{4})[-/]?(\d\d?)[-/]?(\d\d?)(?:[T#\s]*(\d\d?):?(\d\d?))?/.exec(text);
  if (!parts) return 0;
  const [year = 0, month = 1, day = 1, hour = 0, minute = 0] = parts.slice(1).map((part) => Number(part ?? 0));
  return -new Date(year, month - 1, day, hour, minute).getTimezoneOffset();
}

document.addEventListener("submit", ({ target: form }) => {
  if (!(form instanceof HTMLFormElement)) return;
  for (const zone of all("input[name$=utc_offset_min]", form)) {
    const [fields, own] = [new FormData(form), zone.getAttribute("name")?.replace("_utc_offset_min", "") ?? ""];
    const typed = own === "utc_offset_min" ? (fields.get("time") ?? fields.get("value")) : fields.get(own);
    zone.setAttribute("value", String(utcOffsetMin(String(typed))));
  }
});

// A refresh may give a closed dialog another subject, so it must not keep what was typed.
document.addEventListener(
  "close",
  (event) => {
    const form = closest(event, "dialog")?.querySelector("form");
    form?.reset();
    form?.querySelector("[data-problem]")?.remove();
  },
  true,
);

// A page that the Back button restores must not keep its forms locked.
window.addEventListener("pageshow", () => all("form[aria-busy]").forEach((form) => form.removeAttribute("aria-busy")));

document.addEventListener("click", (event) => {
  // For browsers without invoker commands.
  const invoker = closest(event, "button[commandfor]");
  const dialog = document.getElementById(invoker?.getAttribute("commandfor") ?? "");
  if (invoker && dialog instanceof HTMLDialogElement && !("command" in HTMLButtonElement.prototype)) {
    if (invoker.getAttribute("command") === "close") dialog.close();
    else dialog.showModal();
  }
  const copy = closest(event, "button[data-copy]");
  if (copy?.previousElementSibling) copyText(copy.previousElementSibling);
  const toggle = closest(event, "input[data-select-all]");
  if (toggle instanceof HTMLInputElement) {
    for (const box of all("tbody input[type=checkbox]", toggle.closest("table") ?? document)) {
      if (box instanceof HTMLInputElement) box.checked = toggle.checked;
    }
  }
});

/** The selection shows what was copied. Without TLS there is no clipboard API. @param {Element} source */
function copyText(source) {
  getSelection()?.selectAllChildren(source);
  if (navigator.clipboard) navigator.clipboard.writeText(source.textContent ?? "").catch(() => {});
  else document.execCommand("copy");
}

// Charts

const cursor = element("div", "", "cursor");
/** The chart under the pointer or with the focus, and the position in it from 0 to 1. */
let pointed = /** @type {{plot: HTMLElement, x: number} | null} */ (null);

/** @param {HTMLElement} plot @returns {{names: string[], points: [number, number, string[]][]}} */
const chartData = (plot) => JSON.parse(plot.dataset.chart ?? "");

/** The index of the point that is nearest to `x`. @param {[number, number, string[]][]} points @param {number} x */
function nearest(points, x) {
  const distances = points.map((point) => Math.abs(point[0] - x));
  return distances.indexOf(Math.min(...distances));
}

function drawCursor() {
  if (!pointed?.plot.isConnected || !pointed.plot.dataset.chart) return cursor.remove();
  const { names, points } = chartData(pointed.plot);
  const [x, at, values] = points[nearest(points, pointed.x)];
  const box = pointed.plot.getBoundingClientRect();
  const tip = element("div", "", "tip");
  tip.append(element("div", localTime(new Date(at), "clock")));
  names.forEach((name, index) => tip.append(element("p", `${name}: ${values[index]}`, `series-${index}`)));
  cursor.replaceChildren(tip);
  cursor.classList.toggle("flipped", x > 0.5);
  cursor.setAttribute("role", "status");
  Object.assign(cursor.style, { left: `${box.left + x * box.width}px`, top: `${box.top}px`, height: `${box.height}px` });
  if (!cursor.isConnected) document.body.append(cursor);
}

/** @param {HTMLElement | null} plot @param {number} x */
function point(plot, x) {
  pointed = plot && { plot, x };
  drawCursor();
}

for (const type of /** @type {const} */ (["pointermove", "pointerdown"])) {
  document.addEventListener(type, (event) => {
    const plot = closest(event, "[data-chart]");
    const box = plot?.getBoundingClientRect();
    point(plot, box ? (event.clientX - box.left) / box.width : 0);
  });
}
document.addEventListener("focusin", (event) => point(closest(event, "[data-chart]"), pointed?.x ?? 1));
document.addEventListener("scroll", drawCursor);
document.addEventListener("keydown", (event) => {
  const plot = closest(event, "[data-chart]");
  if (plot && (event.key === "ArrowLeft" || event.key === "ArrowRight")) {
    const { points } = chartData(plot);
    const next = points[nearest(points, pointed?.x ?? 1) + (event.key === "ArrowLeft" ? -1 : 1)];
    if (next) point(plot, next[0]);
  } else if (event.key === "/" && !closest(event, "input, textarea, select") && !isEditing()) {
    const [search] = all("input[type=search]");
    if (search) event.preventDefault();
    search?.focus();
  }
});

// Live tail

/**
 * @typedef {object} TailedMessage
 * @property {string} message_id
 * @property {number} stored_at_ms
 * @property {string} broker_group
 * @property {number} queue
 * @property {number} offset
 * @property {string} [tag]
 * @property {string[]} keys
 * @property {string} [body]
 * @property {string} [body_base64]
 */

/** @param {TailedMessage} message @param {string} messageUrl */
function tailRow(message, messageUrl) {
  const link = element("a", message.message_id, "mono clip");
  const at = `${message.broker_group}:${message.queue}:${message.offset}`;
  link.setAttribute("href", `${messageUrl}&${new URLSearchParams({ id: message.message_id, at })}`);
  const body = message.body ?? `base64:${message.body_base64}`;
  const cells = [
    [element("time", localTime(new Date(message.stored_at_ms), "exact"))],
    [link],
    message.tag ? [element("span", message.tag, "chip")] : [],
    message.keys.slice(0, 3).map((key) => element("span", key, "chip")),
    [element("span", body.slice(0, TAIL_BODY_CHARS_MAX), "mono clip preview")],
  ];
  const row = document.createElement("tr");
  for (const content of cells) row.insertCell().append(...content);
  return row;
}

/** @param {HTMLElement} card */
function tail(card) {
  const [rows] = all("tbody", card);
  const source = new EventSource(card.dataset.events ?? "");
  /** Not drawn yet, oldest first. @type {string[]} */
  let pending = [];
  let [count, isPaused] = [0, false];
  /** @param {string} state */
  const show = (state) => all("[data-state]", card).forEach((part) => (part.hidden = part.dataset.state !== state));

  source.onopen = () => show("open");
  source.onerror = () => show(source.readyState === EventSource.CLOSED ? "closed" : "connecting");
  source.addEventListener("problem", (event) => {
    const { status, detail } = JSON.parse(event.data);
    // After a server error the browser reconnects, and resumes at the last event.
    if (status >= 500) return;
    source.close();
    show("closed");
    all("[data-detail]", card).forEach((part) => (part.textContent = detail));
  });
  source.onmessage = (event) => {
    count += 1;
    if (pending.push(event.data) > TAIL_ROWS_MAX) pending.shift();
  };
  setInterval(() => {
    all("[data-count]", card).forEach((part) => (part.textContent = count.toLocaleString("en")));
    if (isPaused || pending.length === 0) return;
    rows.prepend(...pending.reverse().map((data) => tailRow(JSON.parse(data), card.dataset.message ?? "")));
    pending = [];
    while (rows.children.length > TAIL_ROWS_MAX) rows.lastElementChild?.remove();
    all(".empty", card).forEach((empty) => empty.remove());
  }, 200);
  for (const button of all("[data-pause]", card)) {
    button.addEventListener("click", () => {
      isPaused = !isPaused;
      [button.textContent, button.dataset.pause] = [button.dataset.pause ?? "", button.textContent ?? ""];
    });
  }
}

// Search in bodies

/** @param {Element} row */
function storedAt(row) {
  return Date.parse(row.querySelector("time")?.dateTime ?? "");
}

/**
 * Follows the link to the next step and adds its rows, until a step has no such link or the user stops.
 * @param {HTMLElement} card
 */
function search(card) {
  let running = new AbortController();
  /** @param {boolean} isRunning */
  const show = (isRunning) => {
    all("[data-stop]", card).forEach((button) => (button.hidden = !isRunning));
    all("[data-step]", card).forEach((link) => (link.hidden = isRunning));
  };
  /** @param {AbortSignal} signal */
  async function step(signal) {
    const [link] = all("a[data-step]", card);
    if (!link) return false;
    const response = await fetch(link.getAttribute("href") ?? "", { signal });
    const fresh = (await parse(response)).querySelector("[data-search]");
    if (response.redirected || !fresh) throw new Error(`status ${response.status}`);
    if (signal.aborted) return false;
    const [rows] = all("tbody", card);
    // The newest first. The rows that are there do not move, so they keep the focus.
    for (const row of all("tbody tr", fresh).reverse()) {
      rows.insertBefore(row, all("tr", rows).find((other) => storedAt(other) <= storedAt(row)) ?? null);
    }
    all("[data-rows]", card).forEach((table) => (table.hidden = rows.children.length === 0));
    // The first reason stays, because a later step may have none.
    if (!card.querySelector("[data-reason]")) all("[data-reasons]", card)[0].append(...all("[data-reason]", fresh));
    // In place, so that the button to stop keeps the focus and receives its click.
    morph(all("[data-progress]", card)[0], all("[data-progress]", fresh)[0]);
    return !card.querySelector("[data-problem]");
  }
  async function run() {
    const { signal } = (running = new AbortController());
    try {
      do show(true);
      while (await step(signal));
    } catch {
      // The link repeats the step. The heartbeat says if the node is gone.
    }
    if (signal === running.signal) show(false);
  }
  card.addEventListener("click", (event) => {
    if (closest(event, "[data-stop]")) running.abort();
    if (!closest(event, "a[data-step]")) return;
    event.preventDefault();
    run();
  });
  if (!card.querySelector("[data-problem]")) run();
}

localizeTimes(document);
all("[data-events]").forEach(tail);
all("[data-search]").forEach(search);
all("main[data-heartbeat]").forEach(keepFresh);
for (const link of all(".side nav a[aria-current]")) link.parentElement?.scrollTo(link.offsetLeft - 120, 0);
