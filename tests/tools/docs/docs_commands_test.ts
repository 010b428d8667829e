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
const COMMENT_LINE = /^ *(?:\/\/|\/?\*).*/gm;
/** Captures the path of a relative import or export. */
const RELATIVE_IMPORT = /^(?:import |export |\} ).*?from "(\.[^"]*\.ts)";$/gm;
/** Captures the page and the name of a quoted "page#name". */
const BLOCK_REFERENCE = /"((?:docs\/[\w/-]+|README)\.md)#([\w-]+)"/g;
/** Captures the arguments of pgraft, up to a shell operator, a comment or an ellipsis. */
const PGRAFT_COMMAND = /^ *(?:sudo )?pgraft\s+([a-z-][^|<>&;#…]*)/;
const QUOTED_OR_SUBSTITUTED = /'[^']*'|"[^"]*"|\$\([^)]*\)?/g;
const TESTS = testSources().join("\n");

/** The code of all tests and the helpers they import, without comments. A helper that none imports runs nothing. */
function testSources(): string[] {
  const paths = new Set(find("{base,cli,deploy,pg,raft,server,tests}/**/*_{test,long}.ts"));
  const sources: string[] = [];
  for (const path of paths) {
    const text = read(path).replace(COMMENT_LINE, "");
    sources.push(text);
    for (const [, target = ""] of text.matchAll(RELATIVE_IMPORT)) {
      const imported = join(dirname(path), target);
      if (imported.startsWith("tests/")) paths.add(imported);
    }
  }
  return sources;
}

/** The names of a page's shell blocks. An unnamed block has the name "". */
function shellBlockNames(page: string): string[] {
  return docBlocks(page).filter(({ language }) => SHELLS.includes(language)).map(({ name }) => name);
}

/** Every named shell block, as "page#name". */
const NAMED_BLOCKS = PAGES.flatMap((page) =>
  shellBlockNames(page).filter((name) => name !== "").map((name) => `${page}#${name}`)
);

function hasUnnamedBlock(page: string): boolean {
  // The API's examples need no name, because they are recorded from real calls.
  const recorded = page === "docs/reference/http-api.md" ? parseApiExamples(read(page)).length : 0;
  return shellBlockNames(page).filter((name) => name === "").length > recorded;
}

Deno.test("every shell block of the documentation has a name", () => {
  assertEquals(PAGES.filter(hasUnnamedBlock), []);
});

Deno.test("no two shell blocks of a page share a name", () => {
  const repeated = NAMED_BLOCKS.filter((block, index) => NAMED_BLOCKS.indexOf(block) < index);

  assertEquals(repeated, []);
});

Deno.test("a test refers to every named shell block", () => {
  const untested = NAMED_BLOCKS.filter((block) => !TESTS.includes(`"${block}"`));

  assertEquals(untested, []);
});

Deno.test("every documentation block that a test refers to exists", () => {
  const references = Array.from(TESTS.matchAll(BLOCK_REFERENCE), ([, page = "", name]) => ({ page, name }));

  const missing = references.filter(({ page, name }) =>
    !PAGES.includes(page) || !docBlocks(page).some((block) => block.name === name)
  );

  assertEquals(missing, []);
});

Deno.test("the backup guide's test runs every shell block of the backup pages that it can", () => {
  const guideTest = read("tests/cluster/backup/guide.ts");
  const pages = ["docs/operate/backups.md", "docs/runbooks/point-in-time-recovery.md"];

  const notRun = pages.flatMap((page) =>
    shellBlockNames(page).filter((name) => !guideTest.includes(`docBlock("${page}#${name}"`))
  );

  assertEquals(notRun, [
    // This needs a second cluster.
    "read-only",
    // These need systemd.
    "router-token",
    "router-restart",
    "router-revoke",
    // The test of Docker Compose runs this one.
    "restore-compose",
  ]);
});

/** A page's code spans, and the lines of its `sh` blocks. */
function codeOf(markdown: string): string[] {
  // Splitting at fences or backticks leaves the code at the odd indexes.
  const parts = markdown.split(/^ *```/m);
  const prose = parts.filter((_, index) => index % 2 === 0).join("");
  const spans = prose.split("`").filter((_, index) => index % 2 === 1);
  const scripts = parts.filter((part) => /^sh\b/.test(part)).join("");
  return [...spans, ...scripts.replaceAll("\\\n", "").split("\n")];
}

/** Reports each pgraft command on a page that has an unknown subcommand or flag. */
function usageProblems(page: string): string[] {
  return codeOf(read(page)).flatMap((code) => {
    const command = PGRAFT_COMMAND.exec(code)?.[1];
    if (command === undefined) return [];
    // Brackets only mark an argument as optional.
    const args = command.replaceAll(QUOTED_OR_SUBSTITUTED, "TEXT").match(/[^\s[\]]+/g);
    const problem = findUnknownUsage(args ?? []);
    return problem === null ? [] : [`${page}: ${code}: ${problem}`];
  });
}

Deno.test("every pgraft command and flag that the documentation names exists", () => {
  assertEquals(PAGES.flatMap(usageProblems), []);
});

Deno.test("docs/reference/cli.md shows the current help (deno task docs ctl writes it)", () => {
  const page = read("docs/reference/cli.md");

  const regenerated = withCtlReference(page);

  assertEquals(page, regenerated);
});
