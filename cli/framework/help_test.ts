// The help texts, which are generated from the tree of commands. A group, such as `ctl node`, only holds subcommands. A
// command that exists for compatibility with another tool, such as ramctrl, is hidden, and its `instead` names the
// preferred command line.

import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { globSync } from "node:fs";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { findUnknownUsage } from "../../tests/kits/cli/usage_kit.ts";
import { REPOSITORY_ROOT } from "../../tests/kits/repository.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";
import { longOptionName } from "./options.ts";
import { buildCommandTree } from "../commands.ts";
import { EXIT } from "./failure.ts";
import { fullHelp, HELP_WIDTH, shortHelp } from "./help.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const ROOT = buildCommandTree();
const COMMANDS = ROOT.list();
const NO_COLOR = false;

/** Every line of the full and of the short help of every command. */
const HELP_LINES = COMMANDS
  .flatMap((command) => [fullHelp(command, NO_COLOR), shortHelp(command, NO_COLOR)])
  .flatMap((text) => text.split("\n"));

Deno.test(`no line of help is longer than ${HELP_WIDTH} columns`, () => {
  // An example is not wrapped, so that it can be copied. It has to be short enough.
  assertEquals(HELP_LINES.filter((line) => line.length > HELP_WIDTH), []);
});

Deno.test("no line of help ends in whitespace", () => {
  assertEquals(HELP_LINES.filter((line) => line !== line.trimEnd()), []);
});

Deno.test('no help prints a missing value as "undefined" or "null"', () => {
  assertEquals(HELP_LINES.filter((line) => /undefined|null/.test(line)), []);
});

Deno.test("fullHelp() shows examples before the usage", () => {
  for (const command of COMMANDS) {
    const text = fullHelp(command, NO_COLOR);

    const examplesAt = text.indexOf("Examples:");
    assert(examplesAt > 0, text);
    assert(examplesAt < text.indexOf(COMMAND_LINE.usageHeading), text);
  }
});

Deno.test("fullHelp() names all options and arguments of a command", () => {
  for (const command of COMMANDS) {
    const text = fullHelp(command, NO_COLOR);

    for (const key of Object.keys(command.options)) assertStringIncludes(text, longOptionName(key));
    for (const argument of command.args) assertStringIncludes(text, argument.type.placeholder);
  }
});

Deno.test("fullHelp() lists each visible subcommand under exactly one heading, where it has headings", () => {
  for (const command of COMMANDS) {
    const { headings } = command.definition;
    if (!headings) continue;
    const subcommands = command.visibleChildren().map(([word]) => word);

    const text = fullHelp(command, NO_COLOR);

    assertEquals(Object.values(headings).flat().toSorted(), subcommands.toSorted());
    for (const word of subcommands) assertMatch(text, new RegExp(`^  ${word}\\b`, "m"));
  }
});

Deno.test("--help succeeds on standard output for every command", async () => {
  for (const { definition: { path, summary } } of COMMANDS) {
    const { code, out, err } = await runMain(`${path} --help`.trim().split(" "));

    assertEquals(code, EXIT.ok, path);
    assertEquals(err, "", path);
    // The rest of the summary may be wrapped.
    const [firstWord = ""] = summary.split(" ");
    assertStringIncludes(out, firstWord);
  }
});

Deno.test("pgraft --help leaves out internal commands", async () => {
  const { out } = await runMain(["--help"]);

  assertNotMatch(out, /prepare-container|adopt-step/);
});

Deno.test("help COMMAND prints what COMMAND --help prints", async () => {
  const viaCommand = await runMain(["help", "ctl", "kv", "put"]);
  const viaFlag = await runMain(["ctl", "kv", "put", "--help"]);

  assertEquals(viaCommand, viaFlag);
});

Deno.test("help suggests the nearest command for an unknown one", async (t) => {
  const { code, out, err } = await runMain(["help", "ctl", "kv", "putt"]);

  assertEquals(code, EXIT.usage);
  assertEquals(out, "");
  assertStringIncludes(err, 'Unknown command "putt"; did you mean put');
  await assertWording(t, err);
});

Deno.test("a group without a command prints short help", async (t) => {
  const { code, out, err } = await runMain(["ctl", "node"]);

  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "reinit");
  assertStringIncludes(out, "pgraft ctl node --help");
  const lastLine = out.trimEnd().split("\n").at(-1);
  await assertWording(t, lastLine);
});

/** Returns the lines that `pgraft ctl` prints without a command. */
async function ctlOverview(): Promise<string[]> {
  const { out } = await runMain(["ctl"]);
  return out.trimEnd().split("\n");
}

/** Matches an indented command, followed by the gap before its summary. */
const COMMAND_ROW = /^ {2}[a-z-]+ {2}/;

Deno.test("the overview of ctl fits a screen of 80 columns by 40 rows", async () => {
  const lines = await ctlOverview();

  assert(lines.length <= 40, `${lines.length} lines`);
  assertEquals(lines.filter((line) => line.length > 80), []);
});

Deno.test("the overview of ctl lists all of its visible commands", async () => {
  const rows = (await ctlOverview()).filter((line) => COMMAND_ROW.test(line));

  assertEquals(rows.length, ROOT.find("ctl")?.visibleChildren().length);
});

Deno.test("the overview of ctl has at most 22 commands", async () => {
  const rows = (await ctlOverview()).filter((line) => COMMAND_ROW.test(line));

  assert(rows.length <= 22, rows.join("\n"));
});

Deno.test("the overview of ctl lists status first among the everyday commands", async (t) => {
  const lines = await ctlOverview();

  const statusAt = lines.findIndex((line) => line.startsWith("  status "));
  assert(statusAt > 0, lines.join("\n"));
  const heading = lines[statusAt - 1];
  assertEquals(heading, "Everyday commands:");
  await assertWording(t, heading);
});

Deno.test("ctl --help and ctl help print the overview of ctl", async () => {
  const overview = await runMain(["ctl"]);

  assertEquals(await runMain(["ctl", "--help"]), overview);
  assertEquals(await runMain(["ctl", "help"]), overview);
});

Deno.test("ctl help all lists the exit codes", async (t) => {
  const { out } = await runMain(["ctl", "help", "all"]);

  const exitCodeRows = out.split("\n").filter((line) => /^ +\d+ {2,}/.test(line)).join("\n");
  assertStringIncludes(exitCodeRows, `  ${EXIT.noLeader}  `);
  await assertWording(t, exitCodeRows);
});

Deno.test("ctl help ramctrl lists the equivalents of ramctrl's commands", async () => {
  const { out } = await runMain(["ctl", "help", "ramctrl"]);

  assertMatch(out, /show nodes +pgraft ctl node list\n/);
});

Deno.test("the preferred command line of each hidden command exists", () => {
  for (const { definition: { instead } } of COMMANDS) {
    if (instead) assertEquals(findUnknownUsage(instead.split(" ")), null);
  }
});

/** Finds the mentions of "pgraft ctl WORD [WORD]" in a source text that name an alias or a hidden command. */
function* findOutdatedAdvice(source: string): Generator<string> {
  for (const [mention, oneWord = "", nextWord = ""] of source.matchAll(/pgraft (ctl [a-z-]+)( [a-z-]+)?/g)) {
    // The next word may be a subcommand, or just the rest of the sentence.
    const twoWords = oneWord + nextWord;
    const path = ROOT.find(...twoWords.split(" ")) ? twoWords : oneWord;
    const definition = ROOT.find(...path.split(" "))?.definition;
    if (!definition) continue;

    const isAlias = definition.path !== path;
    // A hidden command's own examples may name it.
    const isDefinedHere = source.includes(`path: "${path}"`);
    if (isAlias || (definition.instead && !isDefinedHere)) {
      yield `${mention}; write pgraft ${definition.instead ?? definition.path}`;
    }
  }
}

Deno.test("messages and help recommend commands by their canonical names, not by aliases", () => {
  const files = globSync("{cli,pg,server}/**/*.{ts,js}", { cwd: REPOSITORY_ROOT });

  for (const file of files.filter((file) => !file.endsWith("_test.ts"))) {
    const advice = [...findOutdatedAdvice(Deno.readTextFileSync(`${REPOSITORY_ROOT}/${file}`))];
    assertEquals(advice, [], file);
  }
});

Deno.test("a usage error points to --help on standard error", async (t) => {
  const { code, out, err } = await runMain(["ctl", "node", "lst"]);

  assertEquals(code, EXIT.usage);
  assertEquals(out, "");
  assertStringIncludes(err, "pgraft ctl node --help");
  await assertWording(t, err);
});

Deno.test("a usage error escapes terminal control characters", async () => {
  const { err } = await runMain(["ctl\x1b[2J\x9b"]);

  assert(!err.includes("\x1b"));
  assert(!err.includes("\x9b"));
});
