// Runs the real `lifeboat` against a mock daemon, and opens its page in Chromium.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { createInterface } from "node:readline";
import { after, before } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import { cutOff } from "./layout.js";

const PATIENCE_MS = 90_000;
let browser;

before(async () => {
  browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
});
after(() => browser?.close());

/** Answers from `daemon.cluster` on a control socket, or not at all while `daemon.hung`.
 * It does not know a request that has no entry, and refuses one whose entry is an error. */
export async function mockDaemon(t, cluster) {
  // Socket paths are limited in length, so TMPDIR may not do.
  const directory = mkdtempSync("/tmp/lifeboat-browser.");
  const daemon = { cluster, directory, socket: `${directory}/sock`, ops: [], hung: false };
  const server = createServer(client => {
    createInterface(client).on("error", () => client.destroy()).on("line", async line => {
      const { op, id } = JSON.parse(line);
      daemon.ops.push(op);
      while (daemon.hung) await sleep(50);
      const { reports } = daemon.cluster;
      const done = op === "report" ? reports.findLast(one => !id || one.evacuation.id === id) : daemon.cluster[op];
      const answer = done === undefined ? { error: `invalid request: unknown variant \`${op}\`` }
        : done instanceof Error ? { error: done.message }
        : { done: op === "present" ? { present: done, survival: { Err: "there is no verdict" } } : done };
      client.end(`${JSON.stringify(answer)}\n`);
    });
  });
  daemon.start = () => once(server.listen(daemon.socket), "listening");
  daemon.stop = () => server.close();
  t.after(() => {
    daemon.hung = false;
    daemon.stop();
    rmSync(directory, { recursive: true });
  });
  await daemon.start();
  return daemon;
}

/** Starts `lifeboat`. `output` collects both streams; `exited` resolves to the exit status. */
export function lifeboat(t, ...args) {
  const child = spawn(process.env.LB, args, { stdio: ["ignore", "pipe", "pipe"] });
  const run = { child, output: "", exited: once(child, "close").then(([status]) => status) };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", text => { run.output += text; });
  t.after(() => child.kill() && run.exited);
  return run;
}

/** Waits until `read()` matches or equals `expected`. */
export async function until(read, expected) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    const found = await read();
    try {
      return expected instanceof RegExp ? assert.match(found, expected) : assert.deepEqual(found, expected);
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}

export async function urlOf(run) {
  const pattern = /http:\/\/127\.0\.0\.1:\d+\//;
  await until(() => run.output, pattern);
  return pattern.exec(run.output)[0];
}

/** Opens a page. `check()` fails on any script error, dialog, or request for anything but the page and its JSON. */
export async function open(t, url) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  t.after(() => page.close());
  page.setDefaultTimeout(PATIENCE_MS);
  const faults = [];
  page.on("pageerror", error => faults.push(error.stack));
  page.on("dialog", dialog => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("console", message => /Content Security Policy|Error: </.test(message.text()) && faults.push(message.text()));
  page.on("request", request => {
    const path = request.url().startsWith(url) ? request.url().slice(url.length) : request.url();
    const isOwn = /^(state\.json\?view=present|vms\/[\d-]+\/(history|screen)\.json|data:image\/png;.*)?$/.test(path);
    if (request.method() !== "GET" || !isOwn) faults.push(request.url());
  });
  await page.goto(url);
  const text = async selector => (await page.locator(selector).innerText()).replace(/\s+/g, " ").trim();
  return {
    page,
    shows: (selector, expected) => until(() => {
      assert.deepEqual(faults, []);
      return text(selector);
    }, expected),
    count: selector => page.locator(selector).count(),
    async check(screenshot) {
      await page.screenshot({ path: `screenshots/${screenshot}.png`, fullPage: !await page.locator("dialog[open]").count() });
      assert.deepEqual(faults, []);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "it scrolls sideways");
      // The wide tables of the report scroll by themselves.
      if (!url.startsWith("file:")) assert.deepEqual(await cutOff(page), []);
    },
  };
}

/** `lifeboat web` on a mock daemon, open in the browser. */
export async function dashboard(t, cluster) {
  const daemon = await mockDaemon(t, cluster);
  const web = lifeboat(t, "web", "--listen", "127.0.0.1:0", "--socket", daemon.socket);
  const url = await urlOf(web);
  return { daemon, web, url, ...await open(t, url) };
}
