import { assertEquals } from "@std/assert";
import { listTitlesSince, readLastPid } from "./processes.ts";

Deno.test("listTitlesSince() skips older processes, unless PIDs are unknown or have wrapped around", async () => {
  await using stack = new AsyncDisposableStack();
  const cwd = stack.adopt(await Deno.realPath(await Deno.makeTempDir()), (path) => Deno.remove(path));
  const start = (): number => stack.use(new Deno.Command("sleep", { args: ["600"], cwd }).spawn()).pid;
  const pidsSince = (pid: number | null): Set<number> => new Set(listTitlesSince(cwd, pid).map(({ pid }) => pid));
  const older = start();
  const lastPid = readLastPid();
  const newer = start();
  const found = pidsSince(lastPid);

  // PIDs may be unknown on this system, or wrap around during the test.
  const isInOrder = lastPid !== null && (readLastPid() ?? 0) > lastPid;
  if (isInOrder) assertEquals(found, new Set([newer]));

  for (const pid of [null, Infinity]) assertEquals(pidsSince(pid), new Set([older, newer]));
});
