/**
 * Keeps the documentation's commands tested. A code block has a name after its language, and a test runs it by the
 * reference "page#name".
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { globSync } from "node:fs";
import { dirname, join } from "node:path";
import { findUnknownUsage } from "../../kits/cli/usage_kit.ts";
import { docBlocks } from "../../kits/docs/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { parseApiExamples } from "./api_reference/markdown.ts";
import { withCtlReference } from "./ctl_sections.ts";

const find = (pattern: string): string[] => globSync(pattern, { cwd: REPOSITORY_ROOT });
const read = (path: string): string => Deno.readTextFileSync(join(REPOSITORY_ROOT, path));

const PAGES = ["README.md", ...find("docs/**/*.md")];
const SHELLS = ["sh", "bash", "shell", "console"];
const TESTS = testSources().join("\n");

/** The code of all tests and of the helpers that they import, without comments. A helper that none imports runs nothing. */
function testSources(): string[] {
  const paths = new Set(find("{base,cli,deploy,pg,raft,server,tests}/**/*_{test,long}.ts"));
  const sources: string[] = [];
  for (const path of paths) {
    const text = read(path).replace(/^ *(?:\/\/|\/?\*).*/gm, "");
    sources.push(text);
    for (const [, target = ""] of text.matchAll(/^(?:import |export |\} ).*?from "(\.[^"]*\.ts)";$/gm)) {
      const imported = join(dirname(path), target);
      if (imported.startsWith("tests/")) paths.add(imported);
    }
  }
  return sources;
}

/** Reports a page's shell blocks that have no name, a duplicate name, or no test. */
function blockProblems(page: string): string[] {
  const names = docBlocks(page).filter(({ language }) => SHELLS.includes(language)).map(({ name }) => name);
  const named = names.filter((name) => name !== "");
  // The API's examples are recorded from real calls.
  const recorded = page === "docs/reference/http-api.md" ? parseApiExamples(read(page)).length : 0;
  const unnamed = names.length - named.length - recorded;
  return [
    ...unnamed > 0 ? [`${page}: blocks without a name: ${unnamed}`] : [],
    ...named.flatMap((name, index) => {
      const reference = `${page}#${name}`;
      if (named.indexOf(name) < index) return [`${reference}: the name is taken`];
      return TESTS.includes(`"${reference}"`) ? [] : [`${reference}: no test`];
    }),
  ];
}

/** Checks the code spans that start with `pgraft`, and such commands in shell blocks. */
function usageProblems(markdown: string): string[] {
  // Splitting at fences or backticks leaves the code at the odd indexes.
  const parts = markdown.split(/^ *```/m);
  const spans = parts.filter((_, index) => index % 2 === 0).join("").split("`").filter((_, index) => index % 2 === 1);
  const lines = parts.filter((part) => /^sh\b/.test(part)).join("").replaceAll("\\\n", "").split("\n");
  return [...spans, ...lines].flatMap((text) => {
    const command = /^ *(?:sudo )?pgraft\s+([a-z-][^|<>&;#…]*)/.exec(text)?.[1];
    if (command === undefined) return [];
    const args = command.replaceAll(/'[^']*'|"[^"]*"|\$\([^)]*\)?/g, "TEXT").match(/[^\s[\]]+/g);
    const problem = findUnknownUsage(args ?? []);
    return problem === null ? [] : [`${text}: ${problem}`];
  });
}

Deno.test("every shell block of the documentation has a name, and a test that refers to it", () => {
  assertEquals(PAGES.flatMap(blockProblems), []);
});

Deno.test("every documentation block that a test refers to exists", () => {
  const references = [...TESTS.matchAll(/"((?:docs\/[\w/-]+|README)\.md)#([\w-]+)"/g)];
  const missing = references.filter(([, page = "", name]) =>
    !PAGES.includes(page) || !docBlocks(page).some((block) => block.name === name)
  );

  assertEquals(missing.map(([reference]) => reference), []);
});

Deno.test("the backup guide's test runs every shell block of the backup pages", () => {
  const guideTest = read("tests/cluster/backup/guide.ts");
  const pages = ["operate/backups", "runbooks/point-in-time-recovery"];
  const uncovered = pages.map((page) => `docs/${page}.md`).flatMap((page) =>
    docBlocks(page).filter(({ language, name }) =>
      SHELLS.includes(language) && !guideTest.includes(`docBlock("${page}#${name}"`)
    )
  );

  // The exceptions: read-only needs a second cluster, the router's blocks need systemd, and the test of Docker Compose
  // adds restore-compose itself.
  const routerBlocks = ["router-token", "router-restart", "router-revoke"];
  assertEquals(uncovered.map(({ name }) => name), ["read-only", ...routerBlocks, "restore-compose"]);
});

Deno.test("every pgraft command and flag that the documentation names exists", () => {
  const problems = PAGES.flatMap((page) => usageProblems(read(page)).map((problem) => `${page}: ${problem}`));
  assertEquals(problems, []);
});

Deno.test("docs/reference/cli.md shows the current help (deno task docs ctl writes it)", () => {
  assertEquals(read("docs/reference/cli.md"), withCtlReference(read("docs/reference/cli.md")));
});
