// Shared by the browser tests: starts a browser, opens pages, and counts checks.

import { existsSync, mkdirSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium, firefox } from "playwright-core";

export const DESKTOP = { width: 1280, height: 800 };
export const PHONE = { width: 390, height: 844 };
// A wait ends when its condition is true. The limit only ends a test that has failed, so it allows for a busy machine.
const TIMEOUT = 120_000;

/** Starts headless Chromium: the program in $CHROMIUM, or else the one on PATH. With $FIREFOX it starts that program. */
export function launch() {
  // package.json stays at Playwright 1.64, because later versions send a command that Firefox 153 ESR rejects.
  if (process.env.FIREFOX) return firefox.launch({ channel: "moz-firefox", executablePath: process.env.FIREFOX });
  const directories = (process.env.PATH ?? "").split(delimiter);
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const candidates = names.flatMap((name) => directories.map((directory) => join(directory, name)));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  if (!executablePath) throw new Error("Chromium is not on PATH: install it, or set CHROMIUM to its path");
  const off = ["gpu", "quic", "background-networking", "component-update", "sync"];
  return chromium.launch({ executablePath, args: off.map((feature) => `--disable-${feature}`) });
}

/** Opens a page with Playwright's context options. `page.errors` collects its uncaught exceptions. */
export async function newPage(browser, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT);
  page.errors = [];
  // Firefox reports a request to a server that is down like an exception, even if the page has handled it.
  const isRefusedRequest = (error) => String(error).includes("CORS request did not succeed");
  page.on("pageerror", (error) => isRefusedRequest(error) || page.errors.push(error.stack ?? String(error)));
  return page;
}

/** Saves $SCREENSHOTS/NAME.png. Does nothing without that variable. */
export async function screenshot(page, name) {
  const directory = process.env.SCREENSHOTS;
  if (!directory) return;
  mkdirSync(directory, { recursive: true });
  await page.screenshot({ path: join(directory, `${name}.png`), fullPage: true });
}

const counts = { passed: 0, failed: 0 };

/** Runs one check. It fails if `body` throws. */
export async function check(name, body) {
  try {
    await body();
    counts.passed += 1;
    console.log(`ok    ${name}`);
  } catch (error) {
    counts.failed += 1;
    console.log(`FAIL  ${name}\n${String(error.stack ?? error).replace(/^/gm, "      ")}`);
  }
}

/** Prints "N passed, N failed" and sets the exit code. */
export function finish() {
  console.log(`${counts.passed} passed, ${counts.failed} failed`);
  process.exitCode = counts.failed === 0 && counts.passed > 0 ? 0 : 1;
}
