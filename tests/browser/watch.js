// Serves the dashboard of each control socket, and keeps it open. With READER_GROUP, the servers run as nobody in the
// group with that number. Each line of the input gets one line as its answer, or the page's script errors:
//
//   INDEX text SELECTOR   the text of each such element, separated by " | "
//   INDEX width PIXELS    resizes the window, and answers "ok"
//   INDEX open VM         opens a VM with the keyboard, and answers "ok" once its details are loaded
//   INDEX close           closes it likewise
//   INDEX image           the width of the screenshot in the open VM
//   INDEX save FILE       saves a screenshot, and answers "ok", or the elements that are cut off

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";
import { cutOff } from "./layout.js";

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
const servers = [];
process.on("exit", () => servers.forEach(server => server.kill()));
const user = process.env.READER_GROUP ? { uid: 65534, gid: Number(process.env.READER_GROUP), cwd: "/" } : {};

const COMMANDS = {
  text: async (page, selector) => (await page.locator(selector).allInnerTexts()).join(" | "),
  width: (page, width) => page.setViewportSize({ width: Number(width), height: 844 }),
  async open(page, name) {
    await page.locator("#vms").getByRole("button", { name, exact: true }).press("Enter");
    await page.waitForFunction(() => document.querySelector("dialog[open]")?.innerText.includes("Loading…") === false);
  },
  async close(page) {
    await page.keyboard.press("Escape");
    // This takes the focus ring out of the next screenshot.
    await page.click("#where");
  },
  image: page => page.evaluate(() => document.querySelector("#vm-screen img")?.naturalWidth ?? 0),
  async save(page, path) {
    // A dialog scrolls by itself, so the window grows to show all of it.
    const size = page.viewportSize();
    const height = await page.evaluate(() => document.querySelector("dialog[open]")?.scrollHeight);
    if (height) await page.setViewportSize({ ...size, height: height + 40 });
    await page.screenshot({ path, fullPage: !height });
    if (height) await page.setViewportSize(size);
    return (await cutOff(page)).join(" ") || "ok";
  },
};

async function open(socket) {
  const server = spawn(process.env.LB, ["web", "--listen", "127.0.0.1:0", "--socket", socket], { stdio: ["ignore", "pipe", "pipe"], ...user });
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
  return async (command, argument) => {
    const answer = await COMMANDS[command](page, argument).catch(error => `failed: ${error}`);
    return faults.length ? `script errors: ${faults}` : String(answer ?? "ok");
  };
}

const pages = await Promise.all(process.argv.slice(2).map(open));
for await (const line of createInterface(process.stdin)) {
  const [index, command, ...words] = line.split(" ");
  console.log((await pages[index](command, words.join(" "))).replace(/\s+/g, " ").trim());
}
await browser.close();
process.exit();
