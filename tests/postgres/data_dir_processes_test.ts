import { assertEquals } from "@std/assert";
import { untilInstance } from "../kits/pg/instance/instance_kit.ts";
import { holdsWithin } from "../../pg/instance/host/polling.ts";
import { KILL_TIMEOUT_MS, ProcessTracker } from "../../pg/instance/host/processes.ts";

interface Sleeper extends AsyncDisposable {
  hasEnded(): boolean;
}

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
        // It was ended.
      }
      await ended;
    },
  };
}

Deno.test("the data directory's processes are found and killed, and later ones too (R23)", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-occupants-" });
  try {
    await Deno.symlink("/bin/sleep", `${root}/postgres`);
    const occupants = new ProcessTracker(root);
    assertEquals(occupants.isAnyRunning(), false);
    await using first = sleepIn(root);
    assertEquals(occupants.isAnyRunning(), true);
    await using second = sleepIn(root);
    // The result is a race: the processes may be gone before they are counted.
    occupants.kill();
    await untilInstance("both have gone", () => first.hasEnded() && second.hasEnded());
    await using third = sleepIn(root);
    await untilInstance("nobody is left", () => !occupants.kill());
    await untilInstance("the third has gone", third.hasEnded);
    assertEquals(occupants.isAnyRunning(), false);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("no process that is killed sees another one die (T40)", async () => {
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
  let started = 0;
  for await (const lines of parent.stdout) {
    started += lines.length;
    if (started === count) break;
  }
  const occupants = new ProcessTracker(root);
  assertEquals(await holdsWithin(KILL_TIMEOUT_MS, () => !occupants.kill()), true);
  await parent.status;
  assertEquals((await Array.fromAsync(Deno.readDir(root))).map(({ name }) => name).sort(), ["pipe", "postgres"]);
  await Deno.remove(root, { recursive: true });
});
