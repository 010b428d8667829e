// `listTitlesSince()` lists the processes that run in a directory and were started after the given PID was assigned.

import { assertEquals } from "@std/assert";
import { listTitlesSince, readLastPid } from "./processes.ts";

/** Starts two processes in a new directory, and reads the system's last assigned PID between them. */
async function startTwoProcesses(
  stack: AsyncDisposableStack,
): Promise<{ cwd: string; olderPid: number; lastPid: number | null; newerPid: number }> {
  const cwd = stack.adopt(await Deno.realPath(await Deno.makeTempDir()), (path) => Deno.remove(path));
  const sleep = new Deno.Command("sleep", { args: ["600"], cwd });
  const olderPid = stack.use(sleep.spawn()).pid;
  const lastPid = readLastPid();
  const newerPid = stack.use(sleep.spawn()).pid;
  return { cwd, olderPid, lastPid, newerPid };
}

function pidsOf(processes: readonly { pid: number }[]): Set<number> {
  return new Set(processes.map(({ pid }) => pid));
}

Deno.test("listTitlesSince() skips the processes that were started before the given PID", async () => {
  await using stack = new AsyncDisposableStack();
  const { cwd, lastPid, newerPid } = await startTwoProcesses(stack);

  const found = pidsOf(listTitlesSince(cwd, lastPid));

  // PIDs may be unknown on this system, or wrap around during the test.
  const isInOrder = lastPid !== null && (readLastPid() ?? 0) > lastPid;
  if (isInOrder) assertEquals(found, new Set([newerPid]));
});

Deno.test("listTitlesSince() lists all processes if the last PID is unknown", async () => {
  await using stack = new AsyncDisposableStack();
  const { cwd, olderPid, newerPid } = await startTwoProcesses(stack);

  assertEquals(pidsOf(listTitlesSince(cwd, null)), new Set([olderPid, newerPid]));
});

Deno.test("listTitlesSince() lists all processes if PIDs have wrapped around", async () => {
  await using stack = new AsyncDisposableStack();
  const { cwd, olderPid, newerPid } = await startTwoProcesses(stack);
  const pidBeforeWraparound = Infinity;

  assertEquals(pidsOf(listTitlesSince(cwd, pidBeforeWraparound)), new Set([olderPid, newerPid]));
});
