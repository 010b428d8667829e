/**
 * Tests `ProcessTracker`, which finds PostgreSQL's processes by their program's name and their working directory. Links
 * named `postgres` to ordinary programs stand in for the server.
 *
 * A server counts as stopped only once none of these processes remains (rule R23 in docs/internals/rules.md).
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { listNames } from "../../base/mod.ts";
import { waitUntil } from "../kits/pg/instance/instance_kit.ts";
import { holdsWithin } from "../../pg/instance/host/polling.ts";
import { KILL_TIMEOUT_MS, ProcessTracker } from "../../pg/instance/host/processes.ts";

interface DataDir extends AsyncDisposable {
  readonly path: string;
}

interface Sleeper extends AsyncDisposable {
  hasEnded(): boolean;
}

Deno.test("isAnyRunning() notices a process that has started since its last call", async () => {
  await using dataDir = await createDataDir("/bin/sleep");
  const tracker = new ProcessTracker(dataDir.path);
  assertEquals(tracker.isAnyRunning(), false);

  await using _sleeper = sleepIn(dataDir.path);

  assertEquals(tracker.isAnyRunning(), true);
});

Deno.test("kill() also kills a process that has started since the last scan", async () => {
  await using dataDir = await createDataDir("/bin/sleep");
  const tracker = new ProcessTracker(dataDir.path);
  await using known = sleepIn(dataDir.path);
  assert(tracker.isAnyRunning());
  // The call above has scanned the processes, and has seen only `known`.
  await using later = sleepIn(dataDir.path);

  tracker.kill();

  await waitUntil("both processes have exited", () => known.hasEnded() && later.hasEnded());
});

Deno.test("repeated calls of kill() end a process that has started after the first call", async () => {
  await using dataDir = await createDataDir("/bin/sleep");
  const tracker = new ProcessTracker(dataDir.path);
  await using first = sleepIn(dataDir.path);
  tracker.kill();
  await waitUntil("the first process has exited", first.hasEnded);
  await using later = sleepIn(dataDir.path);

  await waitUntil("kill() reports that no process remains", () => !tracker.kill());

  await waitUntil("the later process has exited", later.hasEnded);
  assertEquals(tracker.isAnyRunning(), false);
});

// A subscription's worker that sees its postmaster die confirms rows that no standby has (T40 in the same document).
Deno.test("kill() ends all processes before any can notice that another has died", async () => {
  await using dataDir = await createDataDir("/bin/sh");
  const parent = await startWatchfulFamily(dataDir.path);
  const tracker = new ProcessTracker(dataDir.path);

  // kill() returns whether it has still found a process.
  const areAllGone = await holdsWithin(KILL_TIMEOUT_MS, () => !tracker.kill());

  assert(areAllGone);
  await parent.status;
  // A child that sees its parent die would add the file `noticed` to these two.
  assertEquals((await listNames(dataDir.path)).toSorted(), ["pipe", "postgres"], "A child has created `noticed`");
});

/** Creates a temporary directory in which `postgres` is a link to this program. */
async function createDataDir(program: string): Promise<DataDir> {
  const path = await Deno.realPath(await Deno.makeTempDir({ prefix: "pgraft-occupants-" }));
  await Deno.symlink(program, `${path}/postgres`);
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

/** Starts a process that looks like PostgreSQL: the directory's `postgres`, with that working directory. */
function sleepIn(directory: string): Sleeper {
  const child = new Deno.Command(`${directory}/postgres`, {
    args: ["600"],
    cwd: directory,
    stdin: "null",
    stdout: "null",
    stderr: "null",
  }).spawn();
  let hasEnded = false;
  const ended = child.status.then(() => {
    hasEnded = true;
  });
  return {
    hasEnded: () => hasEnded,
    [Symbol.asyncDispose]: async () => {
      try {
        child.kill("SIGKILL");
      } catch {
        // It has already exited.
      }
      await ended;
    },
  };
}

/**
 * Starts a shell as `postgres`, and waits for its children to start. As in PostgreSQL, each child has a session of its
 * own, and watches a pipe that only the parent holds. If it sees the parent die, it creates the file `noticed`.
 */
async function startWatchfulFamily(directory: string): Promise<Deno.ChildProcess> {
  // Many children make it likely that one would win the race against a careless kill.
  const childCount = 40;
  const startChild = "setsid ./postgres -c 'echo; read line; : >noticed' <pipe 3>&- &";
  const parent = new Deno.Command(`${directory}/postgres`, {
    args: ["-c", `mkfifo pipe; exec 3<>pipe; ${startChild.repeat(childCount)} wait`],
    cwd: directory,
    stdout: "piped",
  }).spawn();

  // Each child prints one newline when it has started.
  let started = 0;
  for await (const newlines of parent.stdout) {
    started += newlines.length;
    if (started === childCount) break;
  }
  return parent;
}
