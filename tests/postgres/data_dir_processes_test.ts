import { assertEquals } from "@std/assert";
import { waitUntil } from "../kits/pg/instance/instance_kit.ts";
import { holdsWithin } from "../../pg/instance/host/polling.ts";
import { KILL_TIMEOUT_MS, ProcessTracker } from "../../pg/instance/host/processes.ts";

interface Sleeper extends AsyncDisposable {
  hasEnded(): boolean;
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

Deno.test("ProcessTracker finds and kills the processes in a data directory, including later ones (R23)", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-occupants-" });
  try {
    await Deno.symlink("/bin/sleep", `${root}/postgres`);
    const tracker = new ProcessTracker(root);
    assertEquals(tracker.isAnyRunning(), false);

    await using first = sleepIn(root);
    assertEquals(tracker.isAnyRunning(), true);

    await using second = sleepIn(root);
    // kill() returns whether any process remains. That is a race here, so it is ignored.
    tracker.kill();
    await waitUntil("both processes have exited", () => first.hasEnded() && second.hasEnded());

    await using third = sleepIn(root);
    await waitUntil("no process is left", () => !tracker.kill());
    await waitUntil("the third process has exited", third.hasEnded);
    assertEquals(tracker.isAnyRunning(), false);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("ProcessTracker kills all processes before any can notice that another has died (T40)", async () => {
  const root = await Deno.realPath(await Deno.makeTempDir());
  await Deno.symlink("/bin/sh", `${root}/postgres`);
  // As in PostgreSQL, each child has a session of its own, and watches a pipe that only the parent holds.
  const child = "setsid ./postgres -c 'echo; read line; : >noticed' <pipe 3>&- &";
  const count = 40;
  const parent = new Deno.Command(`${root}/postgres`, {
    args: ["-c", `mkfifo pipe; exec 3<>pipe; ${child.repeat(count)} wait`],
    cwd: root,
    stdout: "piped",
  }).spawn();
  // Each child prints one newline when it has started.
  let started = 0;
  for await (const lines of parent.stdout) {
    started += lines.length;
    if (started === count) break;
  }

  const tracker = new ProcessTracker(root);
  assertEquals(await holdsWithin(KILL_TIMEOUT_MS, () => !tracker.kill()), true);
  await parent.status;

  // No child has created the file `noticed`.
  assertEquals((await Array.fromAsync(Deno.readDir(root))).map(({ name }) => name).sort(), ["pipe", "postgres"]);
  await Deno.remove(root, { recursive: true });
});
