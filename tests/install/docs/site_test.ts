/**
 * Builds the documentation site, and reads it in a browser. Screenshots are saved in `dist/site-pictures`.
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

const SITE = { base: "/pgraft/", repository: "https://git.example.com/pgraft", commit: "main" };
const PICTURES = join(REPOSITORY_ROOT, "dist/site-pictures");
const TYPES: Readonly<Record<string, string>> = {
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
/** A reader in a hurry looks no further. */
const FIRST_RESULTS = 3;

function serve(folder: string): Deno.HttpServer<Deno.NetAddr> {
  const files = new Set(globSync("**/*.*", { cwd: folder }));
  return Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
    const path = new URL(request.url).pathname.replace(SITE.base, "") || "index.html";
    if (!files.has(path)) return new Response(null, { status: 404 });
    const headers = { "content-type": TYPES[extname(path)] ?? "application/octet-stream" };
    return new Response(await Deno.readFile(join(folder, path)), { headers });
  });
}

function titleOf(path: string): string {
  const [heading = ""] = /(?<=^# ).+/m.exec(Deno.readTextFileSync(join(REPOSITORY_ROOT, "docs", path))) ?? [];
  return heading.replaceAll("`", "");
}

/** Loads the front page, and waits until its script has taken over. */
async function load(tab: BrowserTab, root: string): Promise<void> {
  await tab.goTo(root);
  await tab.run(`new Promise(function wait(done) {
    document.readyState === "complete" && document.querySelector("#app").__vue_app__ ? done() : setTimeout(wait, 20, done);
  })`);
}

/** Follows the link to a page, also if it is hidden. That is much quicker than loading it. */
async function open(tab: BrowserTab, path: string): Promise<void> {
  const href = SITE.base + path.replace("README.md", "").replace(".md", ".html");
  await tab.run(`document.querySelector('a[href="${href}"]').click()`);
  await tab.untilText("h1", titleOf(path));
}

async function saveScreenshot(tab: BrowserTab, name: string): Promise<void> {
  await Deno.mkdir(PICTURES, { recursive: true });
  await Deno.writeFile(join(PICTURES, `${name}.png`), await tab.picture("screen"));
}

Deno.test({
  ...needing("the documentation's site in a browser", "chromium"),
  async fn(t): Promise<void> {
    await using stack = new AsyncDisposableStack();
    const folder = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
    await buildSite(folder, SITE);
    const root = `http://127.0.0.1:${stack.use(serve(folder)).addr.port}${SITE.base}`;
    const tab = await stack.use(await startBrowser()).openTab();

    const pages = globSync("**/*.md", { cwd: join(REPOSITORY_ROOT, "docs") }).filter((path) =>
      isOnSite(`docs/${path}`)
    );
    const runbooks = pages.filter((path) => path.startsWith("runbooks/"));
    await tab.setScreen(PHONE);
    await load(tab, root);

    await t.step("two clicks lead from the front page to each runbook", async () => {
      for (const path of runbooks) {
        await open(tab, "README.md");
        await tab.click("main a", "the runbooks");
        await tab.click(`main a[href$="/${path.replace(".md", ".html")}"]`);
        await tab.untilText("h1", titleOf(path));
      }
      await saveScreenshot(tab, "phone-runbook");
    });

    await t.step("each search term finds its page among the first results", async () => {
      // Every runbook must have a search term.
      assertEquals(runbooks.filter((path) => !Object.values(SEARCHES).includes(path)), []);

      for (const [term, path] of Object.entries(SEARCHES)) {
        await open(tab, "README.md");
        await tab.click("#local-search button");
        await tab.type("#localsearch-input", term);
        const title = titleOf(path);
        // A result's label is the page's title, followed by that of the section.
        const result = `#localsearch-list > :nth-child(-n + ${FIRST_RESULTS}) a[aria-label^="${title}"]`;
        await tab.untilText(result, title);
        if (term === "disk full") await saveScreenshot(tab, "phone-search");
        await tab.click(result);
        await tab.untilText("h1", titleOf(path));
      }
    });

    await t.step("no page is wider than a phone, and all images load", async () => {
      const faulty: string[] = [];
      for (const path of pages) {
        await open(tab, path);
        const isFine = await tab.run(`Promise.all([...document.images].map((image) => image.decode()))
          .then(() => document.documentElement.scrollWidth <= ${PHONE.width}, () => false)`);
        if (!isFine) faulty.push(path);
      }
      assertEquals(faulty, []);

      await open(tab, "README.md");
      await saveScreenshot(tab, "phone-front");
    });

    await t.step("the sidebar opens a page, whose source links point to the repository", async () => {
      await tab.setScreen(LAPTOP);
      await load(tab, root);
      await saveScreenshot(tab, "laptop-front");

      await tab.click("aside h2", "Reference");
      await tab.click("aside a", "Raft library");
      await tab.untilText(`a[href="${SITE.repository}/blob/main/raft/ports.ts"]`, "ports.ts");

      await tab.setScreen({ ...LAPTOP, scheme: "dark" });
      await open(tab, "concepts/architecture.md");
      await saveScreenshot(tab, "laptop-failover");
    });

    await t.step("no script fails, and no request goes to another server", () => {
      assertEquals(tab.complaints, []);
      assertEquals(tab.requests.filter((url) => !url.startsWith(root) && !url.startsWith("data:")), []);
    });
  },
});
