import { assertEquals } from "@std/assert";
import { globSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { brokenSiteLinks, isOnSite, sidebarOf, sitePage } from "./pages.ts";

Deno.test("sitePage() points links to files outside the site at the repository, and leaves code blocks alone", () => {
  const page = (text: string): string => sitePage("docs/operate/a.md", text, (path) => `https://host/${path}`);

  // Source files and pages that are not published.
  assertEquals(
    page("[a](../../pg/a.ts#L1) [b](../../SECURITY.md)"),
    "[a](https://host/pg/a.ts#L1) [b](https://host/SECURITY.md)",
  );
  assertEquals(page("[a](../internals/a.md#b)"), "[a](https://host/docs/internals/a.md#b)");
  assertEquals(page("[a](../releasing.md)"), "[a](https://host/docs/releasing.md)");
  assertEquals(page("[a]: ../examples/a.ts"), "[a]: https://host/docs/examples/a.ts");

  // Pages of the site stay relative.
  assertEquals(page("[a](../README.md) [b](b.md#c) [c](#d)"), "[a](./../index.md) [b](./b.md#c) [c](#d)");

  assertEquals(page("```js\nlist[0](a.ts)\n```"), "```js\nlist[0](a.ts)\n```");
});

Deno.test("brokenSiteLinks() finds a missing page and a missing anchor", () => {
  const links = ["/b/", "./a.html#x", "#top", "https://host/", "./a.html#y", "./c.html", "#x"];
  const pages = new Map([
    ["/b/index.html", `<h1 id="top">${links.map((link) => `<a class="c" href="${link}">`).join("")}`],
    ["/b/a.html", '<h2 id="x">'],
  ]);

  assertEquals(brokenSiteLinks(pages), ["/b/index.html: ./a.html#y", "/b/index.html: ./c.html", "/b/index.html: #x"]);
});

Deno.test("the sidebar has every page of the site once, and no empty group", () => {
  const cwd = join(REPOSITORY_ROOT, "docs");
  const groups = sidebarOf(Deno.readTextFileSync(join(cwd, "README.md")));
  const listed = groups.flatMap(({ items }) => items.map(({ link }) => `${link.slice(1)}.md`));
  const pages = globSync("**/*.md", { cwd }).filter((path) => isOnSite(`docs/${path}`));

  assertEquals([...listed, "README.md"].sort(), pages.sort());
  assertEquals(groups.filter(({ items }) => items.length === 0), []);
});
