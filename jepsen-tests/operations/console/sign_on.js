// Single sign-on in Chromium, for ../identity/with_keycloak.py. The issuer is on another site than the
// console, so the browser applies its rules for cross-site cookies. LEDGERMQ_SCREENSHOTS names a folder for pictures.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

const { brokers, issuer, password } = JSON.parse(process.argv[2]);
const violations = [];

async function newPage(browser, locale) {
  const context = await browser.newContext({ locale, ignoreHTTPSErrors: true });
  context.setDefaultTimeout(90_000);
  const page = await context.newPage();
  const report = (text) => page.url().startsWith(issuer) || violations.push(`${page.url()}: ${text}`);
  page.on("pageerror", report);
  page.on("console", (message) => message.text().includes("Content Security Policy") && report(message.text()));
  return page;
}

const shows = (page, text) => page.locator("body").getByText(text).filter({ visible: true }).first().waitFor();
const button = (within, name) => within.getByRole("button", { name, exact: true });

async function picture(page, name) {
  const folder = process.env.LEDGERMQ_SCREENSHOTS;
  if (folder) await page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });
}

async function signOn(page, label, person) {
  await page.getByRole("link", { name: label }).click();
  await page.waitForURL(`${issuer}/**`);
  await page.locator("#username").fill(person);
  await page.locator("#password").fill(password);
  await page.locator("#kc-login").click();
}

/** Begins at a broker other than that of `oidc.console_url`. */
async function visitRoles(browser, locale, label, members) {
  const page = await newPage(browser, locale);
  await page.goto(`${brokers[1]}roles`);
  await picture(page, `sign-in-${locale}`);
  await signOn(page, label, "dana");
  await page.waitForURL(`${brokers[0]}roles`);
  await shows(page, "oidc-group:shops");
  await picture(page, `roles-${locale}`);
  await page.getByRole("link", { name: "shop", exact: true }).click();
  await page.getByRole("heading", { name: members }).waitFor();
  await shows(page, "Topic:orders");
  await picture(page, `role-${locale}`);
  return page;
}

const args = ["--disable-gpu", "--disable-quic"];
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args });
try {
  await (await visitRoles(browser, "zh-CN", "使用单点登录", "成员")).close();
  const dana = await visitRoles(browser, "en-US", "Use single sign-on", "Members");
  await button(dana, "Add member").first().click();
  await dana.getByRole("dialog").getByLabel("Member").fill("cert:till-*");
  await button(dana.getByRole("dialog"), "Add member").click();
  await shows(dana, "Saved.");
  assert.equal((await dana.goto(`${brokers[2]}role?name=shop`)).status(), 200, "the session is valid on every broker");
  await shows(dana, "cert:till-*");
  await dana.goto(`${brokers[0]}messages?topic=orders`);
  await shows(dana, "oidc:dana has no permission");
  await button(dana, "Sign out").click();
  await dana.waitForURL(`${brokers[0]}sign-in`);
  await dana.goto(`${brokers[0]}roles`);
  await shows(dana, "Sign in to the console");

  const nora = await newPage(browser, "en-US");
  await nora.goto(`${brokers[0]}roles`);
  await signOn(nora, "Use single sign-on", "nora");
  await shows(nora, "Single sign-on failed");
  await shows(nora, /oidc:nora.*canteen/);
  await picture(nora, "no-role");
  await nora.goto(`${brokers[0]}roles`);
  await shows(nora, "Sign in to the console");
  assert.deepEqual(violations, []);
} catch (error) {
  for (const page of browser.contexts().flatMap((context) => context.pages())) {
    console.error(`${page.url()} shows:\n${await page.locator("body").innerText()}`);
  }
  throw error;
} finally {
  await browser.close();
}
