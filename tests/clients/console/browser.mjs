// Uses the console in Debian's Chromium:
//   node browser.mjs pages ADDRESS USER PASSWORD PATH...          opens pages in several forms; SCREENSHOTS names a folder for pictures
//   node browser.mjs keyboard ADDRESS USER PASSWORD REPOSITORY    logs in, searches and opens an image without a mouse
//   node browser.mjs hidden ADDRESS USER PASSWORD REPOSITORY      looks for a repository that the user may not see
//   node browser.mjs scans ADDRESS USER PASSWORD REPOSITORY       logs in from a link, filters tags and findings, scans again
//   node browser.mjs cleanup ADDRESS USER PASSWORD REPOSITORY     copies a command, and deletes an image without scripts
//   node browser.mjs openid ADDRESS USER                          logs in at the provider, and prints a new token
//   node browser.mjs content ADDRESS USER PASSWORD PATH...        opens uploaded pages, whose script sets the title to "ran"
//   node browser.mjs sites ADDRESS - PORT                         uses `app:v1` from pages of other sites at this port
//   node browser.mjs administer ADDRESS USER PASSWORD LDAP CA UP DOWN   adds a rule of each kind; a registry is UP, none DOWN
//   node browser.mjs own ADDRESS USER PASSWORD                    manages the organisation `acme`
//   node browser.mjs stranger ADDRESS USER PASSWORD               looks for the pages of administrators and owners
//   node browser.mjs trusted - - HOST...                          prints the hosts whose certificate the browser accepts
import { ok, deepEqual, equal } from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { chromium } from "playwright-core";

const AXE = readFileSync(new URL("node_modules/axe-core/axe.min.js", import.meta.url), "utf8");
const DESKTOP = { viewport: { width: 1280, height: 800 } };
const FORMS = {
  light: { ...DESKTOP, colorScheme: "light" },
  dark: { ...DESKTOP, colorScheme: "dark" },
  phone: { viewport: { width: 360, height: 740 }, colorScheme: "light", hasTouch: true, isMobile: true },
  "dark-phone": { viewport: { width: 360, height: 740 }, colorScheme: "dark", hasTouch: true, isMobile: true },
  plain: { ...DESKTOP, colorScheme: "light", javaScriptEnabled: false },
};

const [command, address, user, ...rest] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--disable-gpu", "--host-resolver-rules=MAP *.test 127.0.0.1"] });

async function logIn(page, password) {
  await page.goto(`${address}/login`);
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in", exact: true }).click();
  await page.getByRole("button", { name: "Log out" }).waitFor();
}

// What is wrong with an open page.
async function problems(page, form) {
  const found = [];
  if (form !== "plain") {
    await page.evaluate(AXE);
    // Describing the elements that pass would take most of the time.
    const violations = await page.evaluate(async () => (await globalThis.axe.run({ resultTypes: ["violations"] })).violations);
    found.push(...violations.map(({ id, help, nodes }) => `${id}: ${help}: ${nodes.map((node) => node.html).join(" ")}`));
    const wider = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    if (wider > 0) found.push(`${wider} pixels do not fit`);
  }
  return found;
}

async function pages(password, ...paths) {
  const first = await browser.newContext(DESKTOP);
  await logIn(await first.newPage(), password);
  const storageState = await first.storageState();
  const wrong = [];
  for (const [form, options] of Object.entries(FORMS)) {
    const context = await browser.newContext({ ...options, storageState });
    const page = await context.newPage();
    // Also what the content security policy refuses.
    page.on("console", (message) => message.type() === "error" && wrong.push(`${form} ${page.url()}: ${message.text()}`));
    page.on("pageerror", (error) => wrong.push(`${form} ${page.url()}: ${error}`));
    page.on("request", (request) => request.url().startsWith(address) || wrong.push(`${form}: asks ${request.url()}`));
    for (const path of paths) {
      const answer = await page.goto(address + path);
      if (answer.status() !== 200) wrong.push(`${form} ${path}: ${answer.status()}`);
      wrong.push(...(await problems(page, form)).map((problem) => `${form} ${path}: ${problem}`));
      const name = path.replaceAll(/[^a-z0-9]+/gi, "-").slice(0, 60);
      if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${form}${name}.png`), fullPage: true });
    }
    await context.close();
  }
  deepEqual(wrong, []);
}

async function keyboard(password, repository) {
  const page = await browser.newPage(DESKTOP);
  const focused = () => page.evaluate(() => document.activeElement.textContent.trim());
  const tabTo = async (text) => {
    for (let presses = 0; presses < 50; presses++) {
      if ((await focused()) === text) return;
      await page.keyboard.press("Tab");
    }
    throw new Error(`the key Tab does not reach ${text}`);
  };
  await page.goto(`${address}/login`);
  await page.locator("[name=user]:focus").waitFor();
  await page.keyboard.type(user);
  await page.keyboard.press("Tab");
  await page.keyboard.type(password);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${address}/`);
  await tabTo("Skip to the content");
  ok((await page.getByText("Skip to the content").boundingBox()).x >= 0, "the focused link is visible");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Tab");
  ok(await page.evaluate(() => document.querySelector("main").contains(document.activeElement)), "the header is skipped");
  await page.getByRole("searchbox").focus();
  await page.keyboard.type(repository);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${address}/?q=*`);
  await tabTo(repository);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${address}/repositories/${repository}`);
  await tabTo("v1");
  await page.keyboard.press("Enter");
  await page.waitForURL(`${address}/images/${repository}:v1`);
  await tabTo("Log out");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Log in" }).first().waitFor();
}

async function hidden(password, repository) {
  const page = await browser.newPage(DESKTOP);
  await logIn(page, password);
  const absent = `${repository}-of-nobody`;
  const text = async (path) => {
    const answer = await page.goto(address + path);
    return [answer.status(), (await page.content()).replaceAll("<wbr>", "").replaceAll(absent, repository)];
  };
  for (const path of ["/", "/activity", "/disk", "/organisations"]) {
    const [status, content] = await text(path);
    equal(status, 200, path);
    ok(!content.includes(repository), `${path} names ${repository}`);
  }
  for (const path of ["/?q=NAME", "/repositories/NAME", "/images/NAME:v1", "/scans/NAME:v1", "/retention?repository=NAME", "/delete?repository=NAME",
    "/compare?from=NAME:v1&to=v1"]) {
    deepEqual(await text(path.replace("NAME", repository)), await text(path.replace("NAME", absent)), path);
  }
  for (const path of ["/users", "/nodes"]) equal((await text(path))[0], 404, path);
}

async function scans(password, repository) {
  const page = await browser.newPage(DESKTOP);
  await page.goto(`${address}/repositories/${repository}`);
  await page.getByRole("link", { name: "Log in" }).last().click();
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${address}/repositories/${repository}`);
  for (const answer of ["Not signed", "1 critical", "Pulls from this node", "private"]) {
    const { y, height } = await page.getByText(answer).first().boundingBox();
    ok(y + height < DESKTOP.viewport.height, `${answer} is on the first screen`);
  }
  await page.getByLabel("Filter tags").fill("V1");
  await page.keyboard.press("Enter");
  await page.waitForURL(/q=V1/);
  deepEqual(await page.getByRole("rowheader").getByRole("link").allTextContents(), ["v1", "v2"]);
  await page.getByRole("rowheader").getByRole("link").first().click();
  await page.getByRole("link", { name: "Report" }).click();
  await page.getByText("could not examine the image").waitFor();
  await page.getByRole("link", { name: "packages" }).click();
  await page.getByLabel("At least").selectOption("critical");
  await page.getByRole("button", { name: "Filter" }).click();
  await page.waitForURL(/severity=critical/);
  equal(await page.locator(".findings tbody tr").count(), 1);
  await page.getByRole("row", { name: /CVE-2024-3094.*liblzma5.*really5.4.5/ }).waitFor();
  const [answer] = await Promise.all([
    page.waitForResponse((response) => response.request().method() === "POST"),
    page.getByRole("button", { name: "Scan again" }).click(),
  ]);
  equal(answer.status(), 303);
}

// The section "Delete images" of the manual. The address has a path prefix, and no request may leave it.
async function cleanup(password, repository) {
  const outside = [];
  const open = async (options) => {
    const page = await browser.newPage({ ...DESKTOP, ...options });
    page.on("response", (answer) => (answer.url().startsWith(address) && answer.status() < 400) || outside.push(answer.url()));
    await logIn(page, password);
    await page.getByRole("searchbox").fill(`${repository}:v2`);
    await page.keyboard.press("Enter");
    await page.waitForURL(/q=/);
    await page.getByRole("link", { name: repository, exact: true }).click();
    await page.waitForURL(`${address}/repositories/${repository}`);
    return page;
  };
  // Over plain HTTP, as here, browsers have no clipboard API.
  const scripted = await open({});
  await scripted.getByRole("button", { name: "Copy" }).first().click();
  await scripted.getByRole("searchbox").focus();
  await scripted.keyboard.press("Control+V");
  equal(await scripted.getByRole("searchbox").inputValue(), `docker pull ${new URL(address).host}/${repository}:v2`);
  await scripted.getByLabel("Select all").check();
  ok(await scripted.getByLabel("Select v2").isChecked());

  const page = await open({ javaScriptEnabled: false });
  await page.getByLabel("Filter tags").fill("v1");
  await page.keyboard.press("Enter");
  await page.waitForURL(/q=v1/);
  await page.getByLabel("Select v1").check();
  await page.getByRole("button", { name: "Delete selected" }).click();
  await page.getByText("v2", { exact: true }).waitFor();
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await page.getByText("There are no tags").waitFor();
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByRole("link", { name: "Log in" }).first().waitFor();
  deepEqual(outside, []);
}

async function openid() {
  const page = await browser.newPage(DESKTOP);
  await page.goto(`${address}/login`);
  await page.getByRole("link", { name: /^Log in with/ }).click();
  await page.locator("[name=login]").fill(user);
  await page.locator("[name=password]").fill("any");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Continue" }).click();
  await page.getByRole("link", { name: user, exact: true }).click();
  await page.getByLabel("Name", { exact: true }).fill("laptop");
  await page.getByRole("button", { name: /token/i }).click();
  await page.getByText("docker login").waitFor();
  console.log(await page.locator("pre").first().textContent());
}

async function content(password, ...paths) {
  const page = await browser.newPage(DESKTOP);
  await logIn(page, password);
  for (const path of paths) {
    equal((await page.goto(address + path)).status(), 200, path);
    deepEqual([await page.title(), await page.evaluate(() => origin)], ["", "null"], path);
  }
}

async function sites(port) {
  const server = createServer((_, response) => response.end("another site")).listen(port, "127.0.0.1").unref();
  await once(server, "listening");
  const page = await browser.newPage(DESKTOP);
  const send = (url, options) => page.evaluate(
    ([url, options]) => fetch(url, options).then((answer) => answer.status, () => "blocked"), [url, options]);
  const prune = { method: "POST", mode: "no-cors", body: '{"repository": "app"}' };
  const manifest = "/v2/app/manifests/v1";

  await page.goto(`http://other.test:${port}/`);
  await send(`${address}/api/v1/prune`, prune);
  equal(await send(address + manifest, { method: "DELETE" }), "blocked");
  equal(await send(address + manifest), "blocked");

  // DNS rebinding: the page has been loaded, and now its name leads to the node.
  const rebound = `http://rebound.test:${new URL(address).port}`;
  await page.route(`${rebound}/page`, (route) => route.continue({ url: `http://127.0.0.1:${port}/` }));
  await page.goto(`${rebound}/page`);
  const headers = { "x-forwarded-host": "localhost", "x-forwarded-proto": "https" };
  equal(await send("/api/v1/prune", prune), 403);
  equal(await send(manifest, { method: "DELETE", headers }), 403);
  equal(await send(manifest, { headers }), 403);

  await page.goto(`http://ui.test:${port}/`);
  const digest = await page.evaluate(async (url) => (await fetch(url)).headers.get("docker-content-digest"), address + manifest);
  ok(digest, "the image is still there");
  equal(await send(`${address}/v2/app/manifests/${digest}`, { method: "DELETE", credentials: "include" }), 202);
}

// The steps of those who manage something, without scripts.
async function manager(password) {
  const page = await (await browser.newContext(FORMS.plain)).newPage();
  await logIn(page, password);
  const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
  const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const sees = (text) => page.getByRole("main").getByText(text).first().waitFor().catch(async () => {
    throw new Error(`${page.url()} lacks ${text}:\n${await page.getByRole("main").innerText()}`);
  });
  const fill = async (fields) => {
    for (const [name, value] of Object.entries(fields)) await page.locator(`main [name=${name}]:not([type=hidden])`).last().fill(value);
  };
  const save = async (effect) => {
    await press("Show the effect");
    await sees(effect);
    await press("Save");
    await page.waitForURL(/\/rules$/);
    await sees("The change is saved.");
  };
  const add = async (noun, fields, effect) => {
    await follow(`Add a new ${noun}`);
    equal(await page.getByRole("button", { name: "Save" }).count(), 0, "nothing is saved without a preview");
    await fill(fields);
    await save(effect);
  };
  const test = async (result) => {
    await press("Test the connection");
    await sees(new RegExp(`The connection to .* ${result}`));
  };
  return { page, follow, press, sees, fill, save, add, test };
}

async function administer(password, ldap, ca, up, down) {
  const { page, follow, press, sees, fill, save, add, test } = await manager(password);
  await follow("Administration");
  await follow("Rules");
  await follow("Add a new LDAP directory");
  await page.getByText("More", { exact: true }).click();
  await fill({
    servers: ldap, ca: readFileSync(ca, "utf8"), bind_dn: "cn=dockless,dc=example,dc=org", bind_password: "mistyped",
    user_base: "ou=people,dc=example,dc=org", group_base: "ou=groups,dc=example,dc=org", administrator_groups: "platform",
  });
  await test("fails");
  await fill({ bind_password: "reader" });
  await test("works");
  await save(/ldap/);
  await follow(ldap);
  ok(!(await page.content()).includes("reader"), "a stored password is not shown");
  await test("works");
  await follow("Cancel");

  await add("rule for immutable tags", { repositories: "acme/**", tags: "v*" }, "acme/app (v1)");
  await add("retention rule", { repositories: "acme/**", keep_newest: "10" }, /keep_newest/);
  await add("quota", { repositories: "acme/**", bytes: "1GiB" }, /1GiB/);
  await sees(/MiB used/);
  await add("rule of the trust policy", { repositories: "vault/**", keys: readFileSync(ca, "utf8") }, /vault/);
  await follow("Add a new webhook");
  await fill({ url: `http://${down}/hook` });
  await test("fails");
  await save(/hook/);
  await follow("Add a new upstream");
  await fill({ address: `hub.example=http://${up}`, username: "root", password });
  await test("works");
  await save(/hub.example/);
  await add("replication rule", { name: "backup", to: `http://${down}` }, /backup/);
  await follow("Add a new OpenID provider");
  await fill({ issuer: `http://${down}`, client_id: "dockless" });
  await test("fails");

  await follow("Settings");
  await press("Undo…");
  await sees(/backup/);
  await press("Undo this change");
  await follow("Rules");
  equal(await page.getByRole("link", { name: "backup" }).count(), 0);

  await follow("Users");
  await sees("the only administrator");
  await page.getByLabel("New password").fill("another password");
  await press("Reset");
  await sees("erin has a new password");
  await follow("Disk space");
  await press("Run garbage collection");
  await sees("This node has deleted");
  await follow("Audit");
  await fill({ user, repository: "acme/**" });
  await press("Filter");
  await sees("root pushed acme/app:v1");
}

async function own(password) {
  const { page, follow, press, sees, fill, save, add } = await manager(password);
  await follow("acme/app");
  await page.getByRole("row", { name: /v1.*immutable.*root/ }).waitFor();
  await follow("Untagged images");
  await sees("1 image");
  await page.getByRole("link", { name: /^sha256:/ }).click();
  await fill({ tag: "rescued" });
  await press("Add");
  await page.waitForURL(/app:rescued$/);
  await follow("Activity");
  await page.getByRole("row", { name: /rescued.*alice/ }).waitFor();

  await follow("Organisations");
  await follow("acme");
  await fill({ team: "web", members: "alice" });
  await page.locator("[name=repositories]").first().fill("other/**");
  await press("Save");
  equal(await page.locator("[aria-invalid]").inputValue(), "other/**");
  equal(await page.getByLabel("Members").inputValue(), "alice");
  await page.locator("[aria-invalid]").fill("acme/**");
  // The session ends while the form is open.
  await page.context().clearCookies();
  await press("Save");
  await sees("Your session has ended");
  await logIn(await page.context().newPage(), password);
  await press("Send the form again");
  await sees("The change is saved.");
  await page.getByRole("row", { name: /web.*alice/ }).waitFor();
  await page.reload();
  equal(await page.getByText("The change is saved.").count(), 0);
  await follow("Edit web");
  await fill({ groups: "web-developers", push: "acme/web/**" });
  await press("Save");
  await sees("acme/web/**");
  await follow("Rules");
  equal(await page.getByRole("link", { name: "Add a new webhook" }).count(), 0);
  // The administrator keeps ten.
  await add("retention rule", { name: "few", keep_newest: "1" }, "only those of the newest image");
  await follow("Add a new rule for immutable tags");
  await fill({ repositories: "**", tags: "build-*" });
  await press("Show the effect");
  await sees("only to its own repositories");
  await fill({ repositories: "acme/app" });
  await save("acme/app (build-1, build-2)");
  await follow("acme/app");
  await press("Remove…");
  await press("Remove the rule for immutable tags");
  await sees("None is set. A rule keeps tags");
  await follow("acme");
  await follow("Audit events");
  await sees("root pushed acme/app:v1");
  for (const path of ["/rules", "/settings", "/problems"]) equal((await page.goto(address + path)).status(), 404, path);
}

async function stranger(password) {
  const { page } = await manager(password);
  for (const name of ["Administration", "Rules", "Settings", "Audit", "Problems", /The registry has/, "acme/app"]) {
    equal(await page.getByRole("link", { name }).count(), 0, name);
  }
  for (const path of ["/rules", "/rules/ldap", "/problems", "/audit", "/organisations/acme/rules", "/untagged/acme/app"]) {
    equal((await page.goto(address + path)).status(), 404, path);
  }
}

async function trusted(...hosts) {
  for (const host of hosts) {
    const page = await browser.newPage(DESKTOP);
    await page.goto(`https://${host}/certificate`).then(
      () => console.log(host),
      (error) => ok(error.message.includes("net::ERR_CERT_"), error.message),
    );
  }
}

try {
  await { pages, keyboard, hidden, scans, cleanup, openid, content, sites, administer, own, stranger, trusted }[command](...rest);
} finally {
  await browser.close();
}
