/**
 * Tests how the documentation becomes a website. The site has the pages in docs/, except for those for contributors,
 * such as docs/internals/ and docs/releasing.md.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { globSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { brokenSiteLinks, isOnSite, sidebarOf, sitePage } from "./pages.ts";

/** Converts Markdown as if it were docs/operate/a.md, in a repository that is browsable at https://host/. */
function convert(markdown: string): string {
  return sitePage("docs/operate/a.md", markdown, (path) => `https://host/${path}`);
}

Deno.test("sitePage() points links to files outside docs/ at the repository", () => {
  assertEquals(
    convert("[a](../../pg/a.ts#L1) [b](../../SECURITY.md)"),
    "[a](https://host/pg/a.ts#L1) [b](https://host/SECURITY.md)",
  );
});

Deno.test("sitePage() points links to pages for contributors at the repository", () => {
  assertEquals(convert("[a](../internals/a.md#b)"), "[a](https://host/docs/internals/a.md#b)");
  assertEquals(convert("[a](../releasing.md)"), "[a](https://host/docs/releasing.md)");
});

Deno.test("sitePage() also converts a link definition", () => {
  assertEquals(convert("[a]: ../examples/a.ts"), "[a]: https://host/docs/examples/a.ts");
});

Deno.test("sitePage() keeps links within the site relative", () => {
  assertEquals(convert("[b](b.md#c) [c](#d)"), "[b](./b.md#c) [c](#d)");
});

Deno.test("sitePage() points a link to docs/README.md at the site's index", () => {
  assertEquals(convert("[a](../README.md)"), "[a](./../index.md)");
});

Deno.test("sitePage() leaves code that looks like a link alone", () => {
  const codeBlock = "```js\nlist[0](a.ts)\n```";

  assertEquals(convert(codeBlock), codeBlock);
});

/** A site whose index has the anchor "top" and these links, and whose page a.html has the anchor "x". */
function siteWithLinks(...links: string[]): Map<string, string> {
  return new Map([
    ["/b/index.html", `<h1 id="top">${links.map((link) => `<a class="c" href="${link}">`).join("")}`],
    ["/b/a.html", '<h2 id="x">'],
  ]);
}

Deno.test("brokenSiteLinks() accepts links to a folder's index, to existing anchors and to other hosts", () => {
  const site = siteWithLinks("/b/", "./a.html#x", "#top", "https://host/");

  assertEquals(brokenSiteLinks(site), []);
});

Deno.test("brokenSiteLinks() finds a missing page", () => {
  const site = siteWithLinks("./c.html");

  assertEquals(brokenSiteLinks(site), ["/b/index.html: ./c.html"]);
});

Deno.test("brokenSiteLinks() finds an anchor that its page lacks", () => {
  const site = siteWithLinks("./a.html#y", "#x");

  assertEquals(brokenSiteLinks(site), ["/b/index.html: ./a.html#y", "/b/index.html: #x"]);
});

const DOCS = join(REPOSITORY_ROOT, "docs");
const SIDEBAR = sidebarOf(Deno.readTextFileSync(join(DOCS, "README.md")));

Deno.test("the sidebar has every page of the site once, except for the index", () => {
  const pages = globSync("**/*.md", { cwd: DOCS }).filter((path) => isOnSite(`docs/${path}`));

  // The link "/operate/a" leads to the page "operate/a.md".
  const listed = SIDEBAR.flatMap(({ items }) => items.map(({ link }) => `${link.slice(1)}.md`));

  assertEquals([...listed, "README.md"].sort(), pages.sort());
});

Deno.test("the sidebar has no empty group", () => {
  assertEquals(SIDEBAR.filter(({ items }) => items.length === 0), []);
});
