// The tasks of an operator on call, in Chromium, in English and in Chinese; sign_on.js has single sign-on.
// jepsen-tests/tests/console/on_call.rs starts the broker and a schema registry. LEDGERMQ_SCREENSHOTS names a folder
// for pictures. A script error, a CSP violation or a dialog fails the run.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const { broker, administrator } = JSON.parse(process.argv[2]);
const VIEWER = { user: "viewer", password: "may-only-look" };
const AUDITOR = { user: "auditor", password: "may-read-no-body" };
const OUTSIDER = { user: "outsider", password: "may-do-nothing" };
/** Breaks out of an attribute and of text, if either is not escaped. */
const MARKUP = `'><img/src=x/onerror=alert(1)><b>bold</b>`;
const ORDERS = 260;
const LONG_NAME = "settlement-of-international-card-payments-".repeat(2);
const DESKTOP = { width: 1280, height: 800 };
const violations = [];

async function api(method, path, body, headers = {}) {
  const authorization = `Basic ${btoa(`${administrator.user}:${administrator.password}`)}`;
  const response = await fetch(`${broker}v1/${path}`, {
    method,
    headers: { authorization, "content-type": "application/json", ...headers },
    body: body instanceof Uint8Array ? body : JSON.stringify(body),
  });
  const result = await response.json();
  assert.ok(response.ok, `${method} ${path}: ${JSON.stringify(result)}`);
  return result;
}

/** A body in Confluent's wire format. */
const framed = (schema, ...payload) => Uint8Array.from([0, 0, 0, 0, schema, ...payload]);
const bytes = (text) => [...new TextEncoder().encode(text)];

async function seed() {
  await api("PUT", "topics/events", { queues: 1 });
  const bodies = {
    avro: framed(1, 84, 2 * MARKUP.length, ...bytes(MARKUP)),
    protobuf: framed(2, 0, 8, 42, 18, MARKUP.length, ...bytes(MARKUP)),
    malformed: framed(1, 84, 126, 104),
    unreachable: framed(3, 84),
    "bad-schema": framed(4, 84),
  };
  for (const [id, body] of Object.entries(bodies)) {
    const headers = { "idempotency-key": id, "content-type": "application/octet-stream" };
    await api("POST", "topics/events/messages", body, headers);
  }
  for (const { user, password } of [VIEWER, OUTSIDER, AUDITOR]) await api("PUT", `users/${user}`, { password });
  await api("POST", "roles/viewer/grant", { members: [VIEWER.user, AUDITOR.user] });
  const denied = { policy_type: "Custom", resource: "Topic:refunds", actions: ["All"], decision: "Deny" };
  await api("PATCH", `users/${AUDITOR.user}/acl`, { entries: [denied] });

  const raw = { "content-type": "application/octet-stream" };
  const escaped = Uint8Array.from(bytes(`{"note":"${"x".repeat(600)}","name":"\\u5f20\\u4e09"}`));
  await api("PUT", "topics/refunds", { queues: 1 });
  await api("PUT", "topics/payments", { queues: 1, message_type: "TRANSACTION" });
  for (const [key, body] of [["of-avro", bodies.avro], ["of-json", escaped]]) {
    await api("POST", `topics/refunds/messages?key=${key}`, body, { ...raw, "idempotency-key": key });
    await api("POST", `topics/payments/messages?key=${key}&half=true`, body, raw);
    const { messages } = await api("POST", "topics/refunds/groups/refunding/receive", { wait_ms: 20_000 });
    await api("POST", "topics/refunds/groups/refunding/dead-letter", { handles: [messages[0].handle] });
  }
  await api("PUT", `topics/${LONG_NAME}`, { queues: 1 });
  await api("POST", `topics/${LONG_NAME}/messages`, "first");
  await api("POST", `groups/${LONG_NAME}/reset`, { topic: LONG_NAME, beginning: true });
}

/** A topic with two queues, and a consumer group that has consumed nothing. */
async function seedTopic(topic, group) {
  await api("PUT", `topics/${topic}`, { queues: 2 });
  const order = (id) => ({ body: JSON.stringify({ customer: { id }, note: MARKUP }), keys: [`order-${id}`] });
  for (let from = 0; from < ORDERS; from += 13) {
    const messages = Array.from({ length: 13 }, (_, index) => order(from + index));
    await api("POST", `topics/${topic}/batch`, { messages });
  }
  await api("POST", `groups/${group}/reset`, { topic, beginning: true });
  return (await api("GET", `topics/${topic}`)).queues.map((queue) => Number(queue.max_offset));
}

async function signIn(browser, locale, { user, password }) {
  const context = await browser.newContext({ locale, timezoneId: "Asia/Shanghai", viewport: DESKTOP });
  context.setDefaultTimeout(60_000);
  const page = await context.newPage();
  page.on("pageerror", (error) => violations.push(`${page.url()}: ${error}`));
  page.on("dialog", (dialog) => violations.push(`dialog on ${page.url()}`) && dialog.dismiss());
  page.on("console", (line) => line.text().includes("Content Security Policy") && violations.push(line.text()));
  await page.goto(`${broker}messages`);
  await page.locator("input[autocomplete=username]").fill(user);
  await page.locator("input[type=password]").fill(password);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${broker}messages`);
  return page;
}

async function onCall(browser, locale) {
  const t = (english, chinese) => (locale === "en-US" ? english : chinese);
  const [topic, group] = [`orders-${locale}`, `billing-${locale}`];
  const [ends, page] = await Promise.all([seedTopic(topic, group), signIn(browser, locale, administrator)]);
  const main = page.locator("main");
  const shows = (text) => main.getByText(text).filter({ visible: true }).first().waitFor();
  const click = (role, name, within = main) => within.getByRole(role, { name, exact: true }).first().click();
  const fill = (name, value) => main.locator(`input[name=${name}]:not([type=hidden])`).fill(value);
  const figures = () => page.locator("#preview .value").allInnerTexts();
  const rows = page.locator("[data-search] tbody tr");
  const overflows = () => main.locator(".scroll").evaluateAll((all) => all.map((of) => of.scrollWidth - of.clientWidth));
  /** Also checks that no text became markup, and that the page fits a phone. */
  async function picture(name) {
    assert.equal(await main.locator("img, b:not(.legend b)").count(), 0, `${page.url()} has a user's markup`);
    const folder = process.env.LEDGERMQ_SCREENSHOTS;
    if (folder) await page.screenshot({ path: `${folder}/${name}-${locale}.png` });
    await page.setViewportSize({ width: 360, height: 740 });
    assert.equal(await page.evaluate("document.documentElement.scrollWidth - innerWidth"), 0, `${name} overflows`);
    await page.setViewportSize(DESKTOP);
  }

  console.log(`${locale}: the state of the brokers`);
  await page.goto(`${broker}raft`);
  await page.locator("[data-leader='1']").waitFor();
  await picture("brokers");

  console.log(`${locale}: find a message by key, time and offset`);
  for (const [by, value] of [["key", "order-7"], ["time", "1h"], ["offset", "1:0"]]) {
    await page.goto(`${broker}messages?topic=${topic}`);
    await main.locator("select[name=by]").selectOption(by);
    await fill("value", value);
    await click("button", t("Search", "查询"));
    await page.waitForURL(new RegExp(`by=${by}`));
    assert.equal(await main.locator("tbody tr").count(), by === "time" ? 50 : 1);
  }

  console.log(`${locale}: search in bodies`);
  await click("link", t("Search in bodies", "搜索消息体"));
  const search = async (fields) => {
    for (const [name, value] of Object.entries(fields)) await fill(name, value);
    await click("button", t("Search", "查询"));
  };
  await search({ text: "7", field: "customer.id", from: "1h" });
  await shows(t("Finished. Searched 260 of 260 messages. Matches: 1.", "完成。已搜索 260 / 260 条消息，匹配 1 条。"));
  // The second step never arrives, so the search runs until it is stopped.
  const held = page.waitForRequest(/after=/);
  await page.route(/after=/, () => {}, { times: 1 });
  await search({ text: MARKUP, field: "" });
  await held;
  await shows(t("Searched 50 of 260", "已搜索 50 / 260"));
  await picture("search");
  await click("button", t("Stop", "停止"));
  await main.locator("a[data-step]").waitFor();
  assert.equal(await rows.count(), 50);
  await click("link", t("Continue", "继续"));
  await shows(t("Paused at the limit.", "已达上限"));
  assert.equal(await rows.count(), 200);
  const printed = await rows.locator("time").evaluateAll((all) => all.map((time) => time.dateTime));
  // The page omits a fraction of zero, so its text does not sort by time.
  const times = printed.map((time) => new Date(time).toISOString());
  assert.deepEqual(times, times.toSorted().reverse());
  assert.deepEqual(await rows.locator("mark").allInnerTexts(), Array(200).fill(MARKUP));
  await click("link", t("Search the rest", "搜索剩余部分"));
  await shows(t("Finished.", "搜索完成。"));
  assert.equal(await rows.count(), 60);
  await search({ text: "absent", bound: "30" });
  await shows(t("Paused at the limit. Searched 30 of 260", "已搜索 30 / 260"));
  // In the browser's zone, this time has passed; in UTC it has not.
  const local = new Date(Date.now() + 7 * 3_600_000).toISOString().slice(0, 16);
  await search({ from: "2d", to: local });
  await shows(t("Searched 0 of 0", "已搜索 0 / 0"));
  await search({ topic: "events", field: "id", to: "" });
  await shows(t("Messages that could not be searched: 3.", "有 3 条消息无法搜索。"));
  await search({ text: "42" });
  await shows(t("Searched 2 of 5 messages. Matches: 2.", "已搜索 2 / 5 条消息，匹配 2 条。"));
  await picture("search-unread");
  await search({ topic: "refunds", text: "张三", field: "" });
  await shows('"name":"张三"');
  await picture("search-escaped");
  await rows.getByRole("link").click();
  await shows('"name": "张三"');

  console.log(`${locale}: lists show keys and decoded bodies`);
  for (const [path, ...texts] of [
    ["messages?topic=events", '{"id":42,"note"', '{"id":42,"<b>field</b>"', t("Not decoded", "无法解码")],
    ["dead-letters?group=refunding", "of-avro", '{"id":42,', "of-json", '{"note":"xxx'],
    ["transactions", "of-avro", '{"id":42,', "of-json", '{"note":"xxx'],
  ]) {
    await page.goto(broker + path);
    for (const text of texts) await shows(text);
    assert.deepEqual(await overflows(), [0], `${path} is wider than its card`);
    await picture(`list-${path.split("?")[0]}`);
  }

  console.log(`${locale}: read Avro and Protobuf`);
  const raw = t("Not decoded; these are the raw bytes", "无法解码，以下为原始字节");
  for (const [id, ...texts] of [
    ["avro", '"id": 42', MARKUP, "<b>field</b>"],
    ["protobuf", '"id": 42', MARKUP],
    ["malformed", raw, "cannot be decoded", "00 00 00 00 01 54 7e 68"],
    ["unreachable", raw, "registry is unreachable", "00 00 00 00 03 54"],
    ["bad-schema", raw, "<b>type</b>", "00 00 00 00 04 54"],
  ]) {
    await page.goto(`${broker}message?topic=events&id=${id}`);
    const shown = await page.locator("#body").innerText();
    for (const text of texts) assert.ok(shown.includes(text), `${id} lacks ${text}: ${shown}`);
    await picture(id);
  }

  console.log(`${locale}: find the queue that lags, and move it past a message`);
  await page.goto(`${broker}groups?order=lag`);
  await click("link", group);
  await click("link", t("Queues", "队列"));
  await main.locator("a[href^=skip]").first().scrollIntoViewIfNeeded();
  await picture("lag");
  await click("link", t("Skip", "跳过"));
  await shows(MARKUP);
  assert.deepEqual(await figures(), ["1", "0"]);
  await fill("through", "2");
  await click("button", t("Preview", "预览"));
  await shows("0–2");
  await picture("skip");
  await click("button", t("Skip messages", "跳过消息"));
  await shows(t("Messages skipped: 3.", "已跳过 3 条消息。"));
  const { queues } = await api("GET", `groups/${group}/lag?topic=${topic}`);
  assert.deepEqual(queues.map((queue) => queue.offset), ["3", "0"]);

  console.log(`${locale}: change a setting, and see the warning about expiry`);
  const setting = async (key, value) => {
    await click("link", t("Change", "修改"), main.locator("tr", { has: page.getByText(key, { exact: true }) }));
    await fill("value", value);
    await click("button", t("Preview", "预览"));
  };
  const save = async () => {
    await click("button", t("Save", "保存"));
    await shows(t("Saved.", "已保存。"));
  };
  await page.goto(`${broker}topic?name=${topic}`);
  await click("link", t("All settings", "全部设置"));
  await shows(t("259200000 = 3 d (default)", "259200000 = 3 天 （默认）"));
  await picture("defaults");
  await setting("perm", "many");
  await shows("it must be a number within 0..=255");
  await page.goto(`${broker}settings?name=${topic}`);
  await setting("leader.replication.throttled.replicas", MARKUP);
  await save();
  await setting("retention.ms", "1");
  await shows(t("This deletes older messages, consumed or not: 260.", "将删除 260 条更早的消息"));
  await picture("setting");
  await save();
  await shows(MARKUP);
  await picture("settings");
  await page.goto(`${broker}overview`);
  await shows(t(`${group} will lose 257 unconsumed messages`, `${group} 在主题 ${topic} 上有 257 条未消费的消息`));
  await picture("expiry");
  await main.locator("td a", { hasText: LONG_NAME }).last().scrollIntoViewIfNeeded();
  assert.deepEqual(await overflows(), [0, 0, 0], "a long name pushes figures out of their card");
  await picture("long-names");
  await page.goto(`${broker}settings?name=${topic}`);
  await setting("retention.ms", "");
  await save();

  console.log(`${locale}: only those who may`);
  const [viewer, outsider] = [await signIn(browser, locale, VIEWER), await signIn(browser, locale, OUTSIDER)];
  const status = async (session, path) => (await session.request.get(broker + path)).status();
  for (const path of [`search?topic=${topic}&text=a`, "message?topic=events&id=avro", `settings?name=${topic}`]) {
    assert.deepEqual([await status(viewer, path), await status(outsider, path)], [200, 403], path);
  }
  for (const path of [`topic?name=${topic}`, `settings?name=${topic}`, `group?name=${group}&topic=${topic}`]) {
    await viewer.goto(broker + path);
    assert.equal(await viewer.locator("a[href^=purge], a[href^=skip], a[href^='setting?']").count(), 0, path);
  }
  const subject = { topic, name: topic, group, broker_group: "group-1", queue: "0", key: "perm" };
  const form = { ...subject, value: "0", through: "9", confirmation: topic, ends: "group-1:0:9", created_ms: "1" };
  for (const path of ["purge", "skip", "setting"]) {
    assert.equal(await status(viewer, `${path}?${new URLSearchParams(subject)}`), 403, path);
    assert.equal((await viewer.request.post(broker + path, { form })).status(), 403, path);
  }
  const auditor = await signIn(browser, locale, AUDITOR);
  for (const path of ["dead-letters?group=refunding", "search?topic=%25DLQ%25refunding&text=42"]) {
    const hasBody = async (session) => (await (await session.request.get(broker + path)).text()).includes("of-avro");
    assert.deepEqual([await hasBody(viewer), await hasBody(auditor)], [true, false], path);
  }
  await Promise.all([viewer, outsider, auditor].map((session) => session.context().close()));

  console.log(`${locale}: empty a queue and a topic, and send a test message in between`);
  const purge = async (name, count) => {
    assert.equal((await figures())[0], String(count));
    await fill("confirmation", topic);
    await click("button", name);
    await shows(t(`Messages deleted: ${count}.`, `已删除 ${count} 条消息。`));
  };
  await page.goto(`${broker}topic?name=${topic}`);
  await click("link", t("Empty queue", "清空队列"));
  await page.locator("#preview").waitFor();
  await purge(t("Empty queue", "清空队列"), ends[0]);
  await click("link", t("Empty topic", "清空主题"));
  await page.locator("#preview").waitFor();
  await picture("purge");
  const sender = await page.context().newPage();
  await sender.goto(`${broker}send?topic=${topic}`);
  await sender.locator("textarea[name=body]").fill("after the preview");
  await click("button", t("Send message", "发送消息"), sender);
  await sender.getByText(t("The message is stored.", "消息已发送并持久化。")).waitFor();
  await sender.close();
  await purge(t("Empty topic", "清空主题"), ends[1]);
  await page.goto(`${broker}messages?topic=${topic}`);
  assert.deepEqual(await main.locator(".preview").allInnerTexts(), ["after the preview"]);

  console.log(`${locale}: the audit log`);
  for (const [kind, action, resource] of [
    ["inspection", "search messages", `Topic:${topic}`],
    ["inspection", "query messages", "Topic:events"],
    ["denial", "purge topic", `Topic:${topic}`],
    ["", "configure topic", `Topic:${topic}`],
    ["", "skip messages", `Group:${group}`],
    ["", "purge topic", `Topic:${topic}`],
  ]) {
    // Nodes report inspections and denials within seconds.
    const deadline = Date.now() + 60_000;
    do {
      assert.ok(Date.now() < deadline, `no event ${action} on ${resource}`);
      await page.goto(`${broker}audit?kind=${kind}`);
    } while ((await main.locator("tr", { hasText: action }).filter({ hasText: resource }).count()) === 0);
  }
  await picture("audit");
  await page.context().close();
}

const args = ["--disable-gpu", "--disable-quic"];
const [browser] = await Promise.all([chromium.launch({ executablePath: process.env.CHROMIUM, args }), seed()]);
try {
  for (const locale of ["en-US", "zh-CN"]) await onCall(browser, locale);
  assert.deepEqual(violations, []);
} catch (error) {
  for (const page of browser.contexts().flatMap((context) => context.pages())) {
    console.error(`${page.url()} shows:\n${await page.locator("body").innerText()}\nviolations: ${violations}`);
  }
  throw error;
} finally {
  await browser.close();
}
