// Searches and navigates the manual's site from file:// URLs: tests/browser/run.sh manual target/manual/html

import assert from "node:assert/strict";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { check, finish, launch, newPage, screenshot } from "./browser.mjs";

/** Each query, with the pages that are acceptable as its first result. */
const QUERIES = {
  "quorum loss": ["disaster-recovery"],
  "split brain": ["disaster-recovery"],
  "point-in-time recovery": ["backups"],
  "rolling upgrade": ["upgrading"],
  "revoking credentials": ["security"],
  "disk full": ["troubleshooting", "disaster-recovery"],
  "high latency": ["troubleshooting"],
};

const site = `${pathToFileURL(resolve(process.argv[2] ?? "target/manual/html"))}/`;
const browser = await launch();
const page = await newPage(browser);
const results = page.locator("#mdbook-searchresults a");
const badRequests = [];
page.on("request", (request) => request.url().startsWith(site) || badRequests.push(request.url()));

/** Types a query on the front page. Returns the URLs of the results, relative to the site. */
async function search(query) {
  await page.goto(`${site}index.html`);
  await page.locator("#mdbook-search-toggle").click();
  await page.locator("#mdbook-searchbar").pressSequentially(query);
  await page.locator("#mdbook-searchresults-header", { hasText: `'${query}'` }).waitFor();
  const urls = await results.evaluateAll((links) => links.map((link) => link.href));
  return urls.map((url) => url.slice(site.length).replace(/\?[^#]*/, ""));
}

for (const [query, names] of Object.entries(QUERIES)) {
  await check(`the first result for "${query}" is ${names.join(" or ")}`, async () => {
    const found = await search(query);
    await screenshot(page, `manual-${query.replaceAll(" ", "-")}`);
    const first = found[0]?.split("#")[0];
    assert(names.some((name) => first === `3-run/${name}.html`), `results: ${found.slice(0, 5).join(", ") || "none"}`);
    await results.first().click();
    await page.waitForURL((url) => url.href.startsWith(site + first));
    await page.locator("main :target").waitFor();
  });
}

await check("search results contain no developer pages", async () => {
  const found = await search("snapshot");
  assert(found.length > 0);
  assert.deepEqual(found.filter((url) => /^internals\/|ARCHITECTURE|CONTRIBUTING/.test(url)), []);
});

await check("the sidebar links to index pages, the changelog and the developer pages", async () => {
  await page.goto(`${site}index.html`);
  for (const name of ["4-library/index", "project/CHANGELOG", "project/ARCHITECTURE", "internals/index"]) {
    await page.locator(`#mdbook-sidebar a[href$="${name}.html"]`).click();
    await page.waitForURL(`${site}${name}.html`);
    await page.locator("main h1").waitFor();
  }
});

await check("the site works offline, without script errors", () => {
  assert.deepEqual([...badRequests, ...page.errors], []);
});

await browser.close();
finish();
