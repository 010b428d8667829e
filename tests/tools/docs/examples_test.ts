/**
 * Runs the examples of the Raft library. counter.ts ends by printing each node's replicated count, which must be
 * 1 + 2 + 3 + 4 + 5 = 15. distributed.ts writes while two leaders fail, and then prints how many writes were lost and
 * whether the nodes agree.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** Runs a script with Deno, asserts that it succeeds, and returns its output. */
async function runExample(...args: string[]): Promise<string> {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", ...args],
    cwd: REPOSITORY_ROOT,
    stdin: "null",
  });
  const { code, stdout, stderr } = await child.output();
  const decoder = new TextDecoder();
  assertEquals(code, 0, decoder.decode(stdout) + decoder.decode(stderr));
  return decoder.decode(stdout);
}

function assertLostNothing(output: string): void {
  assertMatch(output, / 0 lost/);
  assertMatch(output, /\nConsistent\.\n$/);
}

Deno.test("docs/examples/counter.ts counts on one node", async () => {
  const output = await runExample("docs/examples/counter.ts");

  assertMatch(output, /: 15\n$/);
});

Deno.test("docs/examples/counter.ts reaches the same count on each of three nodes", async () => {
  const output = await runExample("docs/examples/counter.ts", "--nodes", "3");

  assertMatch(output, /: 15, 15, 15\n$/);
});

Deno.test("docs/examples/distributed.ts loses no write with logs in memory", async () => {
  const output = await runExample("docs/examples/distributed.ts");

  assertLostNothing(output);
});

Deno.test("docs/examples/distributed.ts loses no write with logs in files", async (t) => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-test-" });
  const run = () => runExample("docs/examples/distributed.ts", "--files", directory);

  try {
    await t.step("in an empty directory", async () => assertLostNothing(await run()));
    await t.step("in the directory of an earlier run", async () => assertLostNothing(await run()));
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("the first example of the Raft library's reference prints its counter's value of 5", async () => {
  const example = docBlock("docs/reference/raft-library.md#raft");

  const output = await runTool(["env", "NO_COLOR=1", Deno.execPath(), "eval", example], { cwd: REPOSITORY_ROOT });

  assertEquals(output, "5");
});

Deno.test("the README and the quick start repeat the commands that the installation tests run", () => {
  // Each untested copy of a code block, as "page#name", and the tested block that it must equal.
  const originals = {
    "README.md#install": "docs/start/quick-start.md#install",
    "README.md#first": "docs/start/quick-start.md#first",
    "README.md#join": "docs/start/quick-start.md#join",
    "README.md#status": "docs/start/quick-start.md#status",
    "README.md#router": "docs/operate/connect.md#router-init",
    "README.md#deb": "docs/releasing.md#deb",
    "docs/start/quick-start.md#deb": "docs/releasing.md#deb",
    "docs/start/quick-start.md#demo": "README.md#demo",
  };

  for (const [copy, original] of Object.entries(originals)) assertEquals(docBlock(copy), docBlock(original), copy);
});
