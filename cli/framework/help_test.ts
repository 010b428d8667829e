import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { globSync } from "node:fs";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { findUnknownUsage } from "../../tests/kits/cli/usage_kit.ts";
import { REPOSITORY_ROOT } from "../../tests/kits/repository.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";
import { longOptionName } from "./options.ts";
import { buildCommandTree } from "../commands.ts";
import { fullHelp, HELP_WIDTH, shortHelp } from "./help.ts";

const assertWording = wordingOf(import.meta.url);

const ROOT = buildCommandTree();
const MAX_CTL_COMMANDS = 22;

for (const node of ROOT.list()) {
  const name = `pgraft ${node.definition.path}`.trim();

  Deno.test(`${name} --help fits ${HELP_WIDTH} columns and shows examples first`, () => {
    const text = fullHelp(node, false);

    for (const line of [...text.split("\n"), ...shortHelp(node, false).split("\n")]) {
      // A command line to copy is not broken, so it must be short enough.
      assert(line.length <= HELP_WIDTH, line);
      assertEquals(line, line.trimEnd());
    }
    const examples = text.indexOf("Examples:");

    assert(examples > 0 && examples < text.indexOf(COMMAND_LINE.usageHeading), text);
    assert(!text.includes("undefined") && !text.includes("null"), text);
  });

  Deno.test(`${name} --help names all of its options and arguments`, () => {
    const text = fullHelp(node, false);
    for (const key of Object.keys(node.options)) {
      assertStringIncludes(text, longOptionName(key));
    }
    for (const { type: { placeholder } } of node.args) {
      assertStringIncludes(text, placeholder);
    }
  });
}

Deno.test("--help prints to standard output and exits 0 for every command", async () => {
  for (const { definition } of ROOT.list()) {
    const { code, out, err } = await runMain([...definition.path.split(" ").filter(Boolean), "--help"]);

    assertEquals([code, err], [0, ""]);
    assertStringIncludes(out, definition.summary.split(" ")[0] ?? "");
  }
});

Deno.test("help COMMAND prints what COMMAND --help prints", async () => {
  const viaCommand = await runMain(["help", "ctl", "kv", "put"]);
  const viaFlag = await runMain(["ctl", "kv", "put", "--help"]);

  assertEquals(viaCommand, viaFlag);
});

Deno.test("help suggests the nearest command for an unknown one", async (t) => {
  const { code, out, err } = await runMain(["help", "ctl", "kv", "putt"]);

  assertEquals([code, out], [2, ""]);
  await assertWording(t, err);
});

Deno.test("ctl help all lists the exit codes", async (t) => {
  const { out } = await runMain(["ctl", "help", "all"]);

  const exitCodes = out.split("\n").filter((line) => /^ +\d+ {2,}/.test(line)).join("\n");
  assertMatch(exitCodes, /^ +3 /m);
  await assertWording(t, exitCodes);
});

Deno.test("a group without a command prints short help", async (t) => {
  const { code, out, err } = await runMain(["ctl", "node"]);

  assertEquals([code, err], [0, ""]);
  assertStringIncludes(out, "reinit");
  assertStringIncludes(out, "pgraft ctl node --help");
  await assertWording(t, out.trimEnd().split("\n").at(-1));
});

Deno.test("headings list each visible command exactly once", () => {
  for (const node of ROOT.list()) {
    const { headings } = node.definition;

    if (!headings) continue;
    const words = node.visibleChildren().map(([word]) => word);

    assertEquals(Object.values(headings).flat().sort(), words.toSorted());
    for (const word of words) assertMatch(fullHelp(node, false), new RegExp(`^  ${word}\\b`, "m"));
  }
});

Deno.test("ctl, ctl --help and ctl help show all commands on one screen", async (t) => {
  const { out } = await runMain(["ctl"]);
  const lines = out.trimEnd().split("\n");

  assert(lines.length <= 40 && lines.every((line) => line.length <= 80), out);
  const commands = lines.filter((line) => /^ {2}[a-z-]+ {2}/.test(line));
  assertEquals(commands.length, ROOT.find("ctl")?.visibleChildren().length);
  assert(commands.length <= MAX_CTL_COMMANDS, out);
  const statusLine = lines.findIndex((line) => line.startsWith("  status "));
  assert(statusLine > 0, out);
  await assertWording(t, lines[statusLine - 1]);
  for (const word of ["--help", "help"]) assertEquals((await runMain(["ctl", word])).out, out);
});

Deno.test("pgraft --help leaves out internal commands", async () => {
  assertNotMatch((await runMain(["--help"])).out, /prepare-container|adopt-step/);
});

Deno.test("a help topic lists the equivalents of ramctrl's commands", async () => {
  assertMatch((await runMain(["ctl", "help", "ramctrl"])).out, /show nodes +pgraft ctl node list\n/);
  for (const { definition: { instead } } of ROOT.list()) {
    if (instead) assertEquals(findUnknownUsage(instead.split(" ")), null);
  }
});

Deno.test("messages and help recommend commands by their canonical names, not by aliases", () => {
  const sources = globSync("{cli,pg,server}/**/*.{ts,js}", { cwd: REPOSITORY_ROOT });
  const violations = sources.filter((file) => !file.endsWith("_test.ts")).flatMap((file) => {
    const text = Deno.readTextFileSync(`${REPOSITORY_ROOT}/${file}`);
    return [...text.matchAll(/pgraft (ctl [a-z-]+)( [a-z-]+)?/g)].flatMap(([advice, first = "", second = ""]) => {
      const path = ROOT.find(...(first + second).split(" ")) ? first + second : first;
      const definition = ROOT.find(...path.split(" "))?.definition;
      // A hidden command's own examples name it.
      const isNative = !definition ||
        definition.path === path && (!definition.instead || text.includes(`path: "${path}"`));
      return isNative ? [] : `${file}: ${advice}; write pgraft ${definition.instead ?? definition.path}`;
    });
  });

  assertEquals(violations, []);
});

Deno.test("a usage error points to --help on standard error", async (t) => {
  const { code, out, err } = await runMain(["ctl", "node", "lst"]);

  assertEquals([code, out], [2, ""]);
  await assertWording(t, err);
  assertStringIncludes(err, "pgraft ctl node --help");
});

Deno.test("a usage error escapes terminal control characters", async () => {
  const { err } = await runMain(["ctl\x1b[2J\x9b"]);

  assertEquals(err.includes("\x1b") || err.includes("\x9b"), false);
});
