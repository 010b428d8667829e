// How program.ts behaves in a compiled binary. It detects that when it is loaded, so each test needs a new process.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { imitateRuntime } from "../../tests/kits/nodes/mod.ts";
import { runTool } from "../../tests/kits/programs.ts";
import { REPOSITORY_ROOT } from "../../tests/kits/repository.ts";

const BINARY_PATH = "/opt/pgraft";

/**
 * Evaluates an expression in a process that poses as a binary at `BINARY_PATH`. The module is in scope as `program`.
 * A binary has no source files on disk, so the process imports a copy of them and then deletes it.
 */
function evaluateInBinary(expression: string): Promise<unknown> {
  return withTempDirectory(async (root) => {
    const sources = join(root, "sources");
    await Deno.mkdir(sources);
    await runTool(["cp", "-r", join(REPOSITORY_ROOT, "base"), sources]);
    const script = `
      ${imitateRuntime({ standalone: true }, BINARY_PATH)}
      const program = await import("${sources}/base/os/program.ts");
      Deno.removeSync("${sources}", { recursive: true });
      console.log(JSON.stringify(${expression} ?? null));
    `;

    const command = new Deno.Command(Deno.execPath(), { args: ["eval", "--no-config", script] });
    const { success, stdout, stderr } = await command.output();
    assert(success, new TextDecoder().decode(stderr));
    return JSON.parse(new TextDecoder().decode(stdout));
  });
}

Deno.test("ownCommand() of a binary is the binary itself", async () => {
  assertEquals(await evaluateInBinary("program.ownCommand()"), [BINARY_PATH]);
});

Deno.test("backupWorkerCommand() of a binary is the binary itself", async () => {
  assertEquals(await evaluateInBinary("program.backupWorkerCommand()"), [BINARY_PATH]);
});

Deno.test("SCRIPT_RUNTIMES of a binary are external programs", async () => {
  // Each entry is a command line that can run a script, and starts with its program.
  assertEquals(await evaluateInBinary("program.SCRIPT_RUNTIMES.map(([name]) => name)"), ["deno", "npx"]);
});

Deno.test("keepProgramReadable() does not throw in a binary, which has no source files", async () => {
  // It returns the function that pgraft calls after it has changed its user.
  await evaluateInBinary("program.keepProgramReadable()()");
});
