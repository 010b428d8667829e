import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../tests/kits/cli/cli_kit.ts";
import { longOptionName } from "./command.ts";
import { buildCommandTree } from "./commands.ts";
import { fullHelp, HELP_WIDTH, shortHelp } from "./help.ts";

const ROOT = buildCommandTree();

for (const node of ROOT.list()) {
  const name = `pgraft ${node.row.path}`.trim();

  Deno.test(`${name} --help fits ${HELP_WIDTH} columns and shows examples first`, () => {
    const text = fullHelp(node, false);
    for (const line of [...text.split("\n"), ...shortHelp(node, false).split("\n")]) {
      // A command line to copy is not broken, so it must be short enough.
      assert(line.length <= HELP_WIDTH, line);
      assertEquals(line, line.trimEnd());
    }
    const examples = text.indexOf("Examples:");
    assert(examples > 0 && examples < text.indexOf("Usage:"), text);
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

Deno.test("--help goes to standard output and ends well at every level", async () => {
  for (const { row } of ROOT.list()) {
    const { code, out, err } = await runMain([...row.path.split(" ").filter(Boolean), "--help"]);

    assertEquals([code, err], [0, ""]);
    assertStringIncludes(out, row.summary.split(" ")[0] ?? "");
  }
});

Deno.test("help COMMAND prints what COMMAND --help prints", async () => {
  const one = await runMain(["help", "ctl", "kv", "put"]);
  const other = await runMain(["ctl", "kv", "put", "--help"]);

  assertEquals(one, other);
});

Deno.test("help suggests the nearest command for an unknown one", async () => {
  const { code, out, err } = await runMain(["help", "ctl", "kv", "putt"]);

  assertEquals([code, out], [2, ""]);
  assertStringIncludes(err, "did you mean ctl kv put");
});

Deno.test("ctl --help tells the exit codes", async () => {
  const { out } = await runMain(["ctl", "--help"]);

  assertStringIncludes(out, "3    There is no leader or no quorum");
});

Deno.test("a group without a command prints short help", async () => {
  const { code, out, err } = await runMain(["ctl", "nodes"]);

  assertEquals([code, err], [0, ""]);
  assertStringIncludes(out, "promote");
  assertStringIncludes(out, "More: pgraft ctl nodes --help");
});

Deno.test("a group of aliases lists what they stand for", () => {
  const node = ROOT.find("ctl", "show");
  const text = node === undefined ? "" : shortHelp(node, false);

  assertStringIncludes(text, "The same as pgraft ctl nodes list");
});

Deno.test("a wrong command line says what to read, on standard error", async () => {
  const { code, out, err } = await runMain(["ctl", "nodes", "lst"]);

  assertEquals([code, out], [2, ""]);
  assertStringIncludes(err, "did you mean list");
  assertStringIncludes(err, "pgraft ctl nodes --help");
});

Deno.test("a wrong command line cannot inject terminal escapes", async () => {
  const { err } = await runMain(["ctl\x1b[2J\x9b"]);

  assertEquals(err.includes("\x1b") || err.includes("\x9b"), false);
});
