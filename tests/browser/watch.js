// Keeps the dashboard of each control socket open. For each line "INDEX SELECTOR" of its input, prints one line with
// that element's text, or with the page's script errors.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
const servers = [];
process.on("exit", () => servers.forEach(server => server.kill()));

async function open(socket) {
  const server = spawn(process.env.LB, ["web", "--listen", "127.0.0.1:0", "--socket", socket], { stdio: ["ignore", "pipe", "pipe"] });
  servers.push(server);
  const url = await new Promise((resolve, reject) => {
    let output = "";
    server.on("close", () => reject(new Error(output)));
    for (const stream of [server.stdout, server.stderr]) {
      stream.on("data", text => {
        const [found] = /http:\/\/127\.0\.0\.1:\d+\//.exec(output += text) ?? [];
        if (found) resolve(found);
      });
    }
  });
  const [page, faults] = [await browser.newPage(), []];
  page.on("pageerror", error => faults.push(error.message));
  await page.goto(url);
  return async selector => faults.length ? `script errors: ${faults}` : page.locator(selector).innerText();
}

const pages = await Promise.all(process.argv.slice(2).map(open));
for await (const line of createInterface(process.stdin)) {
  const [index, selector] = line.split(" ");
  console.log((await pages[index](selector)).replace(/\s+/g, " ").trim());
}
await browser.close();
process.exit();
