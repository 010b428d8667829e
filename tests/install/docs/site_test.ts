/**
 * Builds the documentation site, and reads it in a browser. A page is named by its Markdown file under docs/. The steps
 * share one tab, and run in order: first on a phone's screen, and then on a laptop's. Some save a screenshot in
 * `dist/site-pictures`, for people to look at.
 *
 * The tab's `untilText(selector, text)` is the assertion of most steps: it fails unless that text appears.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { globSync } from "node:fs";
import { extname, join } from "node:path";
import { type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import { LAPTOP, PHONE } from "../../kits/browser/page_kit.ts";
import { needing } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { buildSite } from "../../tools/site/build.ts";
import { isOnSite } from "../../tools/site/pages.ts";

/** Where the site is served, and where its links to source files lead. The values are arbitrary. */
const SITE = { base: "/pgraft/", repository: "https://git.example.com/pgraft", commit: "main" };
const PICTURES = join(REPOSITORY_ROOT, "dist/site-pictures");
const FRONT_PAGE = "README.md";
const CONTENT_TYPES: Readonly<Record<string, string>> = {
  ".html": "text/html",
  ".js": "text/javascript",
  ".css": "text/css",
  ".svg": "image/svg+xml",
};

/** Search terms, and the page that each must find. */
const SEARCHES: Readonly<Record<string, string>> = {
  "PITR": "runbooks/point-in-time-recovery.md",
  "RPO": "concepts/guarantees.md",
  "RTO": "concepts/guarantees.md",
  "split brain": "concepts/guarantees.md",
  "high availability": "concepts/architecture.md",
  "disaster recovery": "runbooks/lost-quorum.md",
  "replication lag": "operate/monitoring.md",
  "read replica": "operate/read-replicas.md",
  "connection pooling": "operate/pooling.md",
  "rolling upgrade": "operate/upgrades.md",
  "dropped table": "runbooks/point-in-time-recovery.md",
  "certificate expired": "runbooks/rotate-credentials.md",
  "upgrade failed": "operate/upgrades.md",
  "disk full": "runbooks/disk-failures.md",
  "leaked secret": "runbooks/rotate-credentials.md",
  "uninstall": "runbooks/uninstall.md",
  "lost quorum": "runbooks/lost-quorum.md",
  "region lost": "runbooks/lost-quorum.md",
  "lost wal": "runbooks/disk-failures.md",
  "no primary": "runbooks/no-primary.md",
  "replace node": "runbooks/replace-node.md",
  "restore backup": "runbooks/point-in-time-recovery.md",
  "troubleshooting": "runbooks/troubleshooting.md",
  "two clusters": "runbooks/point-in-time-recovery.md",
};
const SEARCH_IN_SCREENSHOT = "disk full";
/** Somebody in a hurry looks at no more search results than this. */
const FIRST_RESULTS = 3;

const PAGES = globSync("**/*.md", { cwd: join(REPOSITORY_ROOT, "docs") }).filter((path) => isOnSite(`docs/${path}`));
const RUNBOOKS = PAGES.filter((path) => path.startsWith("runbooks/"));

Deno.test(needing("the documentation's site in a browser", "chromium"), async (t) => {
  await using stack = new AsyncDisposableStack();
  const folder = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  await buildSite(folder, SITE);
  const server = stack.use(serve(folder));
  const root = `http://127.0.0.1:${server.addr.port}${SITE.base}`;
  const browser = stack.use(await startBrowser());
  const tab = await browser.openTab();

  await testOnPhone(t, tab, root);
  await testOnLaptop(t, tab, root);

  await t.step("the console has shown no error", () => {
    assertEquals(tab.complaints, []);
  });

  await t.step("no request has gone to another server", () => {
    const externalRequests = tab.requests.filter((url) => !url.startsWith(root) && !url.startsWith("data:"));

    assertEquals(externalRequests, []);
  });
});

async function testOnPhone(t: Deno.TestContext, tab: BrowserTab, root: string): Promise<void> {
  await tab.setScreen(PHONE);
  await loadFrontPage(tab, root);

  await t.step("two clicks lead from the front page to each runbook", async () => {
    for (const runbook of RUNBOOKS) {
      await open(tab, FRONT_PAGE);

      await tab.click("main a", "the runbooks");
      await tab.click(`main a[href$="/${runbook.replace(".md", ".html")}"]`);

      await tab.untilText("h1", titleOf(runbook));
    }
    await saveScreenshot(tab, "phone-runbook");
  });

  await t.step("this test has a search term for every runbook", () => {
    const searchedPages = Object.values(SEARCHES);

    assertEquals(RUNBOOKS.filter((runbook) => !searchedPages.includes(runbook)), []);
  });

  for (const [term, page] of Object.entries(SEARCHES)) {
    await t.step(`a search for "${term}" leads to ${page}`, async () => {
      const result = await untilSearchFinds(tab, term, page);
      if (term === SEARCH_IN_SCREENSHOT) await saveScreenshot(tab, "phone-search");

      await tab.click(result);

      await tab.untilText("h1", titleOf(page));
    });
  }

  const { withBrokenImage, tooWide } = await surveyPages(tab);

  await t.step("all images load", () => {
    assertEquals(withBrokenImage, []);
  });

  await t.step("no page is wider than a phone", () => {
    assertEquals(tooWide, []);
  });

  await open(tab, FRONT_PAGE);
  await saveScreenshot(tab, "phone-front");
}

async function testOnLaptop(t: Deno.TestContext, tab: BrowserTab, root: string): Promise<void> {
  await tab.setScreen(LAPTOP);
  await loadFrontPage(tab, root);
  await saveScreenshot(tab, "laptop-front");

  await t.step("the sidebar opens a page, whose links to source files point to the repository", async () => {
    await tab.click("aside h2", "Reference");
    await tab.click("aside a", "Raft library");

    await tab.untilText(`a[href="${SITE.repository}/blob/main/raft/ports.ts"]`, "ports.ts");
  });

  await t.step("a page opens in dark mode", async () => {
    await tab.setScreen({ ...LAPTOP, scheme: "dark" });

    await open(tab, "concepts/architecture.md");

    await saveScreenshot(tab, "laptop-failover");
  });
}

/** Serves the built site under its base path. */
function serve(folder: string): Deno.HttpServer<Deno.NetAddr> {
  const files = new Set(globSync("**/*.*", { cwd: folder }));
  return Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
    const path = new URL(request.url).pathname.replace(SITE.base, "") || "index.html";
    if (!files.has(path)) return new Response(null, { status: 404 });
    const headers = { "content-type": CONTENT_TYPES[extname(path)] ?? "application/octet-stream" };
    return new Response(await Deno.readFile(join(folder, path)), { headers });
  });
}

function titleOf(path: string): string {
  const [heading = ""] = /(?<=^# ).+/m.exec(Deno.readTextFileSync(join(REPOSITORY_ROOT, "docs", path))) ?? [];
  return heading.replaceAll("`", "");
}

/** Loads the front page, and waits until its script has taken over. */
async function loadFrontPage(tab: BrowserTab, root: string): Promise<void> {
  await tab.goTo(root);
  await tab.run(`new Promise(function wait(done) {
    document.readyState === "complete" && document.querySelector("#app").__vue_app__ ? done() : setTimeout(wait, 20, done);
  })`);
}

/** Follows the link to a page, also if it is hidden. That is much quicker than loading it. */
async function open(tab: BrowserTab, path: string): Promise<void> {
  const href = SITE.base + path.replace(FRONT_PAGE, "").replace(".md", ".html");
  await tab.run(`document.querySelector('a[href="${href}"]').click()`);
  await tab.untilText("h1", titleOf(path));
}

async function saveScreenshot(tab: BrowserTab, name: string): Promise<void> {
  await Deno.mkdir(PICTURES, { recursive: true });
  await Deno.writeFile(join(PICTURES, `${name}.png`), await tab.picture("screen"));
}

/** Searches from the front page, and waits for `page` among the first results. Returns the selector of that result. */
async function untilSearchFinds(tab: BrowserTab, term: string, page: string): Promise<string> {
  await open(tab, FRONT_PAGE);
  await tab.click("#local-search button");
  await tab.type("#localsearch-input", term);

  // A result's label is the page's title, followed by that of the section.
  const result = `#localsearch-list > :nth-child(-n + ${FIRST_RESULTS}) a[aria-label^="${titleOf(page)}"]`;
  await tab.untilText(result, titleOf(page));
  return result;
}

/** Visits every page. An image can widen a page, so the width is measured once the images have loaded. */
async function surveyPages(tab: BrowserTab): Promise<{ withBrokenImage: string[]; tooWide: string[] }> {
  const withBrokenImage: string[] = [];
  const tooWide: string[] = [];
  for (const page of PAGES) {
    await open(tab, page);
    const hasAllImages = await tab.run<boolean>(
      "Promise.all([...document.images].map((image) => image.decode())).then(() => true, () => false)",
    );
    const width = await tab.run<number>("document.documentElement.scrollWidth");
    if (!hasAllImages) withBrokenImage.push(page);
    if (width > PHONE.width) tooWide.push(page);
  }
  return { withBrokenImage, tooWide };
}
