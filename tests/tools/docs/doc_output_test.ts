/**
 * When a test runs a code block of the documentation, its output is saved in a file for that block. `trackDocBlock()`
 * registers a block's text under "page#name", and `saveDocOutput()` looks for such texts in a shell's arguments.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { saveDocOutput, trackDocBlock } from "../../kits/doc_output.ts";

const PAGE = "docs/start/example.md";
const BLOCK = `${PAGE}#greet`;
const BLOCK_FILE = "start/example/greet.txt";

interface Run {
  readonly script: string;
  readonly exitCode: number;
  readonly output: string;
}

/** Saves runs in a new directory, and returns the entries of the block's file without their header lines. */
async function saveRuns(runs: readonly Run[]): Promise<string[]> {
  const directory = await Deno.makeTempDir();
  try {
    for (const { script, exitCode, output } of runs) await saveDocOutput(["-c", script], exitCode, output, directory);
    const saved = await Deno.readTextFile(join(directory, BLOCK_FILE));
    const [_beforeFirstHeader, ...entries] = saved.split(/^=== .*\n/m);
    return entries;
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("saveDocOutput() appends each run that contains one of a block's texts", async () => {
  trackDocBlock(BLOCK, "greet one\n");
  trackDocBlock(BLOCK, "greet two\n");

  const entries = await saveRuns([
    { script: "cd /; greet one", exitCode: 1, output: "refused" },
    { script: "greet two", exitCode: 0, output: "hello" },
  ]);

  assertEquals(entries, ["cd /; greet one\n--- exit code 1\nrefused\n", "greet two\n--- exit code 0\nhello\n"]);
});

Deno.test("saveDocOutput() ignores a script that contains no block", async () => {
  trackDocBlock(BLOCK, "greet two\n");

  const entries = await saveRuns([
    { script: "unrelated", exitCode: 0, output: "ignored" },
    { script: "greet two", exitCode: 0, output: "hello" },
  ]);

  assertEquals(entries, ["greet two\n--- exit code 0\nhello\n"]);
});
