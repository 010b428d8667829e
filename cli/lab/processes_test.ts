import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { freePorts, seededRandom, sendSignal } from "../../base/mod.ts";
import { reserveDemoPorts } from "../demo/ports.ts";
import { createLabDirectory, removeLabDirectory, removeStaleDirectories } from "./directory.ts";
import { processesUsing, processStartTime } from "./processes.ts";

/** Starts a process under another program's name. It runs until it gets a signal. */
async function startAs(program: string, args: readonly string[], cwd = "/"): Promise<Deno.ChildProcess> {
  const script = `exec -a "$0" sh -c 'echo; read line' "$@"`;
  const child = new Deno.Command("bash", {
    args: ["-c", script, program, ...args],
    cwd,
    stdout: "piped",
    stdin: "piped",
  }).spawn();
  for await (const _ of child.stdout) break;
  return child;
}

Deno.test("removeLabDirectory() kills nodes, guards and PostgreSQL, but not the user's processes", async () => {
  const root = await createLabDirectory();
  const started = await Promise.all([
    // These four belong to the lab.
    startAs("pgraft", ["serve", "--config", `${root}/node1.conf`]),
    startAs("/bin/sh", ["pgraft-guard", `${root}/node1/pg`]),
    startAs("/usr/bin/postgres", ["-D", `${root}/node1/pg`]),
    startAs("postgres: walwriter", [], root),
    // These four only use its directory, and survive until the test's own SIGTERM.
    startAs("tail", ["-f", `${root}/node1.log`]),
    startAs("bash", [], root),
    startAs("psql", ["-h", `${root}/node1/run`, "postgres"]),
    startAs("pgraft", ["serve", "--config", "/etc/pgraft.conf"], root),
  ]);

  try {
    await removeLabDirectory(root);
  } finally {
    for (const { pid } of started) sendSignal(pid, "SIGTERM");
  }
  const statuses = await Promise.all(started.map(({ status }) => status));
  await Promise.all(started.map(({ stdin }) => stdin.close()));

  assertEquals(statuses.map(({ signal }) => signal), [...Array(4).fill("SIGKILL"), ...Array(4).fill("SIGTERM")]);
});

Deno.test("removeStaleDirectories() cleans up after a killed demo, and leaves running demos alone", async () => {
  const [own, live, dead] = [await createLabDirectory(), await createLabDirectory(), await createLabDirectory()];
  await using orphan = await startAs("postgres: checkpointer", [], dead);
  try {
    // The PID exists, but with another start time, so it counts as reused.
    await Deno.writeTextFile(join(dead, "demo.pid"), `${Deno.pid} 1\n`);
    assertEquals(processesUsing(dead), [orphan.pid]);

    const removed = await removeStaleDirectories(own);
    assert(removed.includes(dead) && !removed.includes(live));

    await orphan.status;
    await orphan.stdin.close();
    assertEquals(processStartTime(orphan.pid), null);

    // A demo that has not written its PID yet is not stale.
    await Deno.writeTextFile(join(live, "demo.pid"), "");
    await removeStaleDirectories(own);
    assertEquals((await Deno.stat(live)).isDirectory, true);
  } finally {
    await Promise.all([own, live].map(removeLabDirectory));
  }
});

Deno.test("freePorts() skips ports that are in use", () => {
  const first = freePorts(15);
  const listeners = first.map((port) => Deno.listen({ hostname: "127.0.0.1", port }));
  const second = freePorts(15);

  for (const listener of listeners) listener.close();

  assertEquals(new Set([...first, ...second]).size, 30);
});

Deno.test("two demos get different ports, also if they draw the same numbers", () => {
  using reservations = new DisposableStack();
  const ports = [1, 1].flatMap((seed) => reserveDemoPorts(15, reservations, seededRandom(seed)));

  assertEquals(new Set(ports).size, 30);
});
