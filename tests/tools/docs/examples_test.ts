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

Deno.test("docs/examples/counter.ts reaches the same count on one node and on three", async () => {
  assertMatch(await runExample("docs/examples/counter.ts"), /: 15\n$/);

  const three = await runExample("docs/examples/counter.ts", "--nodes", "3");
  assertMatch(three, /: 15, 15, 15\n$/);
});

Deno.test("docs/examples/distributed.ts loses no write when two leaders fail, with logs in memory", async () => {
  const text = await runExample("docs/examples/distributed.ts");

  assertMatch(text, / 0 lost/);
  assertMatch(text, /\nConsistent\.\n$/);
});

Deno.test("docs/examples/distributed.ts loses no write with logs in files, also on a second run", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-test-" });
  try {
    for (let run = 0; run < 2; run++) {
      const args = ["docs/examples/distributed.ts", "--files", directory];
      assertMatch(await runExample(...args), / 0 lost[^]*\nConsistent\.\n$/);
    }
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("the first example of the Raft library's reference increments its counter", async () => {
  const command = ["env", "NO_COLOR=1", Deno.execPath(), "eval", docBlock("docs/reference/raft-library.md#raft")];
  assertEquals(await runTool(command, { cwd: REPOSITORY_ROOT }), "5");
});

Deno.test("the README and the quick start repeat the commands that the installation tests run", () => {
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
