// What an operator does in the console, in Chromium against real clusters. jepsen-tests/tests/console/mod.rs
// starts the clusters, passes their addresses, and kills the broker whose number this program prints.
// A script error, a CSP violation, a dialog or a request to another origin fails the run.

import assert from "node:assert/strict";
import http from "node:http";
import { chromium } from "playwright-core";

/** `brokers` enforce access control. `open` is a broker without users, below a path prefix. */
const { brokers, open, administrator } = JSON.parse(process.argv[2]);
const VIEWER = { user: "viewer", password: "may-only-look" };
const PATIENCE_MS = 90_000;
/** Breaks out of an attribute and of text, if either is not escaped. */
const markup = (place) => `"'><img/src=x/onerror=alert(1)><b>${place}</b>`;
const PAGES = [
  "overview", "raft", "clients", "topics", "topic?name=orders", "groups", "group?name=billing&topic=orders",
  "messages", "messages?topic=orders", "message?topic=orders&id=marked&group=billing", "tail?topic=orders",
  "transactions", "transactions?view=conflicts", "timers", "dead-letters", "dead-letters?group=billing",
  "mqtt", "mqtt?view=retained", "mqtt?view=bindings",
  "users", "user?name=viewer", "quotas", "audit", "audit?kind=all",
  "search?topic=orders&text=plain", "settings?name=orders",
];
const ACTION_PAGES = [
  "send?topic=orders", "reset?group=billing&topic=orders&to=end", "members?group=GROUP", "drain?node=1",
  "purge?topic=orders", "setting?name=orders&key=perm&value=4&preview=1", "skip?group=billing&topic=orders&broker_group=GROUP&queue=0",
];

const violations = [];

async function eventually(attempt) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
  }
}

/** Calls the HTTP API as the administrator, and repeats the call through an election. */
async function api(method, path, body, headers = {}, base = brokers[0]) {
  const authorization = `Basic ${btoa(`${administrator.user}:${administrator.password}`)}`;
  const response = await eventually(async () => {
    const response = await fetch(`${base}v1/${path}`, {
      method,
      headers: { authorization, "content-type": "application/json", ...headers },
      body: typeof body === "object" ? JSON.stringify(body) : body,
    });
    assert.ok(response.status < 500, `${method} ${path}: ${response.status}`);
    return response;
  });
  const result = await response.json();
  assert.ok(response.ok, `${method} ${path}: ${JSON.stringify(result)}`);
  return result;
}

const send = (topic, id, query, body) => api("POST", `topics/${topic}/messages?${query}`, body, { "idempotency-key": id });

/** Receives until the consumer group has delivered these messages, and returns their handles. */
async function receive(group, ids, headers) {
  const handles = new Map();
  await eventually(async () => {
    const request = { max: 32, wait_ms: 500, invisible_ms: 600_000 };
    const { messages } = await api("POST", `topics/orders/groups/${group}/receive`, request, headers);
    for (const message of messages) handles.set(message.message_id, message.handle);
    assert.deepEqual([...handles.keys()].sort(), [...ids].sort());
  });
  return ids.map((id) => handles.get(id));
}

async function newPage(browser, origins, options = {}) {
  const context = await browser.newContext({ locale: "en-US", timezoneId: "Asia/Shanghai", ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  await context.exposeFunction("reportViolation", (text) => violations.push(`CSP: ${text}`));
  await context.addInitScript(`addEventListener("securitypolicyviolation", (event) =>
    reportViolation(event.violatedDirective + " " + event.blockedURI + " on " + location.href))`);
  const page = await context.newPage();
  page.on("pageerror", (error) => violations.push(`script error on ${page.url()}: ${error}`));
  page.on("dialog", (dialog) => violations.push(`dialog on ${page.url()}`) && dialog.dismiss());
  page.on("request", (request) => {
    if (!origins.some((origin) => request.url().startsWith(origin))) violations.push(`request to ${request.url()}`);
  });
  return page;
}

/** Loads a page again until it shows the text, because a page that meets an election shows an error instead. */
const visit = (page, url, text = "") =>
  eventually(async () => {
    assert.equal((await page.goto(url)).status(), 200, url);
    const shown = await page.locator("main").innerText();
    assert.ok(shown.includes(text), `${url} lacks ${text}: ${shown}`);
    assert.equal(await page.locator("img[src^=x], td b, pre b, dd b").count(), 0, `${url} has a user's markup`);
  });

const button = (within, name) => within.getByRole("button", { name, exact: true });
const shows = (page, text) => page.locator("main").getByText(text).first().waitFor();

async function confirm(page, name) {
  await button(page, name).first().click();
  await button(page.getByRole("dialog"), name).click();
}

async function signIn(page, { user, password }) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

async function seed() {
  for (const [name, type] of [["orders", "NORMAL"], ["reminders", "DELAY"], ["payments", "TRANSACTION"]]) {
    await api("PUT", `topics/${name}`, { message_type: type, queues: 1 });
  }
  const query = `tag=${encodeURIComponent(markup("tag"))}&key=${encodeURIComponent(markup("key"))}`;
  await send("orders", "marked", `${query}&property.note=${encodeURIComponent(markup("property"))}`, markup("body"));
  await send("orders", "plain", "", "plain");
  await send("reminders", "later", "delay=1h", "later");
  await send("payments", "half", "half=true", "half");
  const [marked, plain] = await receive("billing", ["marked", "plain"], { "client-id": markup("client") });
  await api("POST", "topics/orders/groups/billing/dead-letter", { handles: [marked] });
  await api("POST", "topics/orders/groups/billing/ack", { handles: [plain] });
  await api("PUT", "users/viewer", { password: VIEWER.password });
  const rule = (resource) => ({ resource, actions: ["Get", "List"], decision: "Allow" });
  await api("PATCH", "users/viewer/acl", { entries: ["Topic:*", "Group:*", "Cluster:*"].map(rule) });
  await api("PUT", "quotas/produce/topic/orders", { messages_per_second: "100000" });
}

const journeys = {
  async "sign in, and return to the page that was asked for"(page) {
    await eventually(async () => assert.equal((await page.goto(`${brokers[0]}topic?name=orders`)).status(), 200));
    await signIn(page, { ...administrator, password: "wrong-password" });
    await shows(page, "The user or the password is wrong.");
    await signIn(page, administrator);
    await page.waitForURL(`${brokers[0]}topic?name=orders`);
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.waitForFunction(`document.activeElement.tagName === "MAIN"`);
  },

  async "markup stays text"(page) {
    for (const place of ["tag", "key", "body"]) await visit(page, `${brokers[0]}messages?topic=orders`, markup(place));
    for (const place of ["body", "property"]) await visit(page, `${brokers[0]}message?topic=orders&id=marked`, markup(place));
    await visit(page, `${brokers[0]}topics?search=${encodeURIComponent(markup("search"))}`, "Nothing matches");
    // The client is listed while its long poll lasts.
    const poll = () => api("POST", "topics/reminders/groups/waiting/receive", { wait_ms: 1000 }, { "client-id": markup("client") });
    let isListed = false;
    const polling = (async () => {
      while (!isListed) await poll();
    })();
    await visit(page, `${brokers[0]}clients`, markup("client")).finally(() => (isListed = true));
    await polling;
  },

  async "a read-only user sees every page and no action"(ofAdministrator, browser) {
    const page = await newPage(browser, brokers);
    await visit(page, brokers[0]);
    await signIn(page, VIEWER);
    await button(page, "Sign out").waitFor();
    const actions = "main :is(form[method=post], dialog, input[type=checkbox], a[href^=send], a[href^=reset], a[href^=members], a[href^=drain])";
    // Parsing is enough here; the next journey renders every page.
    const offers = (session, path) =>
      eventually(async () => {
        const response = await session.request.get(brokers[0] + path);
        const html = await response.text();
        assert.ok(response.ok() && !/Permission denied|Temporarily unavailable|name="next"/.test(html), `${path}: ${html}`);
        return session.evaluate(
          ([html, actions]) => new globalThis.DOMParser().parseFromString(html, "text/html").querySelector(actions) !== null,
          [html, actions],
        );
      });
    for (const path of PAGES) assert.equal(await offers(page, path), false, `${path} offers an action`);
    for (const path of ["raft", "topics", "group?name=billing", "timers"]) assert.ok(await offers(ofAdministrator, path), path);
    for (const path of ACTION_PAGES) assert.equal((await page.request.get(brokers[0] + path)).status(), 403, path);
    const form = { name: "orders", confirmation: "orders" };
    assert.equal((await page.request.post(`${brokers[0]}delete-topic`, { form })).status(), 403);
    await button(page, "Sign out").click();
    await page.waitForURL(/sign-in/);
    await visit(page, `${brokers[0]}topics`, "Sign in to the console");
    await page.context().close();
  },

  async "every page fits a phone, in Chinese, with labelled controls"(page, browser) {
    const options = { locale: "zh-CN", viewport: { width: 360, height: 740 }, storageState: await page.context().storageState() };
    const phone = await newPage(browser, brokers, options);
    const group = (await api("GET", "cluster")).groups[0].name;
    for (const path of [...PAGES, ...ACTION_PAGES]) {
      await visit(phone, brokers[0] + path.replace("GROUP", group));
      const facts = await phone.evaluate(`({
        overflow: document.documentElement.scrollWidth - innerWidth,
        language: document.documentElement.lang,
        unlabelled: [...document.querySelectorAll("input:not([type=hidden]), select, textarea, button")]
          .filter((control) => !(control.labels.length || control.ariaLabel || control.tagName === "BUTTON" && control.textContent)).length,
      })`);
      assert.deepEqual(facts, { overflow: 0, language: "zh-CN", unlabelled: 0 }, path);
    }
    await button(phone, "EN").click();
    await button(phone, "Dark theme").click();
    await phone.locator("html[lang=en][data-theme=dark]").waitFor();
    await phone.context().close();
  },

  async "why a message was not consumed, and its redrive"(page) {
    await visit(page, `${brokers[0]}message?topic=orders&id=plain&group=billing`, "acknowledged the message");
    await page.getByLabel("Consumer group").fill("misspelled");
    await button(page, "Explain").click();
    await shows(page, "Not consumed: unknown group");
    await visit(page, `${brokers[0]}message?topic=orders&id=marked&group=billing`, "The group gave the message up");
    const events = await page.locator(".timeline strong").allInnerTexts();
    assert.deepEqual(events, ["Stored", "Delivered", "Dead-lettered by its consumer"]);
    await page.locator("#why a[href^=dead-letters]").click();
    await page.getByLabel("marked", { exact: true }).check();
    await confirm(page, "Redrive selected");
    await shows(page, "Dead letters redriven: 1.");
    await api("POST", "topics/orders/groups/billing/dead-letter", { handles: await receive("billing", ["marked"]) });
    await visit(page, `${brokers[0]}dead-letters?group=billing`, "Redriven");
    await confirm(page, "Redrive all");
    await shows(page, "Dead letters redriven: 1.");
    await api("POST", "topics/orders/groups/billing/ack", { handles: await receive("billing", ["marked"]) });
  },

  async "a reset shows its effect first"(page) {
    await visit(page, `${brokers[0]}group?name=billing`, "Reset offsets");
    await page.getByRole("link", { name: "Reset offsets" }).click();
    await page.getByLabel("Reset to").selectOption("beginning");
    await button(page, "Preview").click();
    await page.locator("#preview").waitFor();
    assert.deepEqual(await page.locator("#preview .value").allInnerTexts(), ["0", "2", "2"]);
    assert.deepEqual((await api("POST", "topics/orders/groups/billing/receive", {})).messages, []);
    await button(page, "Reset offsets").click();
    await shows(page, "The offsets were reset");
    await receive("billing", ["marked", "plain"]);
  },

  async "a date is read with the offset from UTC that it has"(page) {
    const options = { timezoneId: "Europe/Berlin", storageState: await page.context().storageState() };
    const berlin = await newPage(page.context().browser(), brokers, options);
    for (const [typed, offset] of [["2025-01-15T10:00", "+01:00"], ["2025-07-15T10:00", "+02:00"]]) {
      await visit(berlin, `${brokers[0]}reset?group=billing&topic=orders`);
      await berlin.locator("input[name=time]").fill(typed);
      await button(berlin, "Preview").click();
      assert.equal(Number(await berlin.locator("input[name=time_ms]").inputValue()), Date.parse(typed + offset));
    }
    await berlin.context().close();
  },

  async "send a message, see it in the live tail, and find it"(page) {
    const tail = await page.context().newPage();
    tail.on("pageerror", (error) => violations.push(`script error in the tail: ${error}`));
    await visit(tail, `${brokers[0]}tail?topic=orders`);
    await tail.getByText("Following").waitFor();
    await visit(page, `${brokers[0]}send?topic=orders`);
    await page.getByLabel("Body").fill(markup("sent"));
    await page.getByLabel("Keys").fill("order-42");
    await page.getByLabel("Properties").fill("no equals sign");
    await button(page, "Send message").click();
    await shows(page, "is not of the form name=value");
    await page.getByLabel("Properties").fill("region=eu");
    await button(page, "Send message").click();
    await shows(page, "The message is stored.");
    const id = new URL(page.url()).searchParams.get("id");
    await shows(tail, markup("sent"));
    assert.equal(await tail.locator("main img").count(), 0);
    await tail.close();
    await visit(page, `${brokers[0]}messages?topic=orders`);
    await page.getByLabel("Value").fill("order-42");
    await button(page, "Search").click();
    await page.waitForURL(/value=order-42/);
    assert.deepEqual(await page.locator("tbody a").allInnerTexts(), [id]);
  },

  async "commit a transaction and recall a timer"(page) {
    await visit(page, `${brokers[0]}transactions`, "payments");
    await confirm(page, "Commit");
    await shows(page, "No transaction is waiting");
    await visit(page, `${brokers[0]}timers`, "reminders");
    await confirm(page, "Recall");
    await shows(page, "No message is scheduled");
    await visit(page, `${brokers[0]}message?topic=payments&id=half`, "Committed by an administrator");
    await visit(page, `${brokers[0]}audit`, "end transaction");
    await visit(page, `${brokers[0]}audit?kind=inspection`, "Topic:payments");
  },

  async "administer quotas, users and replicas"(page) {
    const dialog = page.getByRole("dialog");
    await visit(page, `${brokers[0]}quotas`, "100,000");
    await button(page, "Change").click();
    await dialog.getByLabel("Bytes per second").fill("10MiB");
    await button(dialog, "Change").click();
    await shows(page, "10 MiB");
    await visit(page, `${brokers[0]}user?name=viewer`, "Topic:*");
    await button(page, "Add rule").click();
    await dialog.getByLabel("Resource").fill("Topic:payments");
    await dialog.getByLabel("Pub", { exact: true }).check();
    await button(dialog, "Add rule").click();
    await shows(page, "Saved.");
    await visit(page, `${brokers[0]}user?name=viewer&resource=Topic:payments&action=Pub`, "Allowed");
    await visit(page, `${brokers[0]}raft`, "Healthy");
    await page.getByRole("link", { name: "Membership" }).click();
    await page.locator("tr", { hasText: "Follower" }).getByText("Plan removal").first().click();
    await shows(page, "one more failure stops this broker group");
    // A transfer is rejected if it meets an election.
    await eventually(async () => {
      await visit(page, `${brokers[0]}raft`, "Healthy");
      await confirm(page, "Transfer leadership");
      await page.locator("main .notice").waitFor();
      assert.match(await page.locator("main .notice").innerText(), /Leadership went to node \d/);
    });
  },

  async "without users and below a prefix, only the console's own forms change anything"(_, browser) {
    const form = `<form method="post" action="${open}create-topic"><input name="name" value="forged">
      <input name="type" value="NORMAL"><button>Go</button></form>`;
    const other = http.createServer((_, response) => response.setHeader("content-type", "text/html").end(form));
    await new Promise((resolve) => other.listen(0, "127.0.0.1", resolve));
    const origin = `http://127.0.0.1:${other.address().port}/`;
    const page = await newPage(browser, [open, origin, new URL("/favicon.ico", open).href]);
    await page.goto(origin);
    const [forged] = await Promise.all([page.waitForResponse(`${open}create-topic`), button(page, "Go").click()]);
    assert.equal(forged.status(), 403);
    await visit(page, `${open}topics`, "No topics yet");
    await button(page, "Create topic").click();
    await page.getByRole("dialog").getByLabel("Name").fill("genuine");
    await page.keyboard.press("Enter");
    await page.waitForURL(`${open}topic?name=genuine&done=created`);
    const { topics } = await api("GET", "topics", undefined, {}, open);
    assert.deepEqual(topics.map((topic) => topic.name), ["genuine"]);
    await page.context().close();
    other.close();
  },

  async "the Raft page follows a failover, outlives the majority, and says when its own node is gone"(page) {
    const kill = (node) => console.log(`kill ${node}`);
    const group = page.locator("[data-group]");
    const leader = async () => Number(await page.locator("[data-leader]").getAttribute("data-leader"));
    await visit(page, `${brokers[0]}raft`);
    const first = await leader();
    const [watcher, third] = [1, 2, 3].filter((node) => node !== first);
    // The cookie is valid on every broker.
    await visit(page, `${brokers[watcher - 1]}raft`);
    await page.evaluate("window.isSameDocument = true");
    kill(first);
    await group.locator(`[data-node="${first}"]`).getByText("Unreachable").waitFor();
    await page.locator(`[data-leader="${watcher}"], [data-leader="${third}"]`).waitFor();
    await group.getByText("Degraded").waitFor();
    assert.equal(await page.evaluate("window.isSameDocument"), true);
    await visit(page, `${brokers[watcher - 1]}overview`, `Node ${first} does not respond`);
    kill(third);
    await visit(page, `${brokers[watcher - 1]}topics`, "is missing");
    assert.ok(await page.locator("#stale").isHidden());
    kill(watcher);
    await page.getByText("This page is stale").waitFor();
  },
};

const args = ["--disable-gpu", "--disable-quic"];
const [browser] = await Promise.all([chromium.launch({ executablePath: process.env.CHROMIUM, args }), seed()]);
try {
  const page = await newPage(browser, brokers);
  for (const [name, journey] of Object.entries(journeys)) {
    console.log(name);
    await journey(page, browser).catch(async (error) => {
      console.error(`${page.url()} shows:\n${await page.locator("body").innerText()}\nviolations: ${violations}`);
      throw error;
    });
    assert.deepEqual(violations, [], name);
  }
} finally {
  await browser.close();
}
