import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { saveDocOutput, trackDocBlock } from "../../kits/doc_output.ts";

Deno.test("saveDocOutput() appends each run of a tracked block, and ignores other scripts", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const page = "docs/start/example.md";
  trackDocBlock(`${page}#greet`, "greet one\n");
  trackDocBlock(`${page}#greet`, "greet two\n");

  // The arguments are a shell's command line, its exit code and its output.
  await saveDocOutput(["-c", "cd /; greet one"], 1, "refused", directory);
  await saveDocOutput(["-c", "unrelated"], 0, "ignored", directory);
  await saveDocOutput(["-c", "greet two"], 0, "hello", directory);

  const saved = await Deno.readTextFile(join(directory, "start/example/greet.txt"));
  // Each run begins with a header line.
  assertEquals(saved.split(/^=== .*\n/m).slice(1), [
    "cd /; greet one\n--- exit code 1\nrefused\n",
    "greet two\n--- exit code 0\nhello\n",
  ]);
});
