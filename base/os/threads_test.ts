// A worker thread loads its code from disk when it starts. By then, an upgrade may have replaced the program under the
// running process. The tests run a copy of the program, so that they can change its version.

import { assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import manifest from "../../deno.json" with { type: "json" };
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { runTool } from "../../tests/kits/programs.ts";
import { REPOSITORY_ROOT } from "../../tests/kits/repository.ts";
import { SIDE_MODULES } from "./program.ts";
import type * as threadsModule from "./threads.ts";

/** A thread can run only the program's own modules, so the copy replaces this one with `THREAD_SOURCE`. */
const THREAD_MODULE = "clone.js";
const THREAD_SOURCE = `
  import { serveThreadCalls } from "../../../base/os/threads.ts";
  serveThreadCalls({ double: (value) => 2 * value });
`;

type ThreadFunctions = Record<"double", (value: number) => number>;

/** Copies the program to `root`, and imports threads.ts from there. */
async function installProgram(root: string): Promise<typeof threadsModule> {
  await runTool(["cp", "-r", join(REPOSITORY_ROOT, "base"), root]);
  const threadPath = join(root, SIDE_MODULES[THREAD_MODULE]);
  await Deno.mkdir(dirname(threadPath), { recursive: true });
  await Deno.writeTextFile(threadPath, THREAD_SOURCE);
  await setInstalledVersion(root, manifest.version);
  return await import(join(root, "base/os/threads.ts"));
}

function setInstalledVersion(root: string, version: string): Promise<void> {
  return Deno.writeTextFile(join(root, "deno.json"), JSON.stringify({ version }));
}

Deno.test("WorkerThreads calls a function in a thread", () =>
  withTempDirectory(async (root) => {
    const { WorkerThreads } = await installProgram(root);
    await using threads = new WorkerThreads<ThreadFunctions>(THREAD_MODULE);

    assertEquals(await threads.call("double", 21), 42);
  }));

Deno.test("WorkerThreads rejects a call if the program was replaced by another version", () =>
  withTempDirectory(async (root) => {
    const { WorkerThreads, ThreadError } = await installProgram(root);

    await setInstalledVersion(root, "99.0.0");
    await using threads = new WorkerThreads<ThreadFunctions>(THREAD_MODULE);

    await assertRejects(() => threads.call("double", 21), ThreadError, "99.0.0");
  }));
