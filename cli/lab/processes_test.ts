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

Deno.test("removeLabDirectory() ends nodes, guards and PostgreSQL, and no process of the user", async () => {
  const root = await createLabDirectory();
  const started = await Promise.all([
    startAs("pgraft", ["serve", "--config", `${root}/node1.conf`]),
    startAs("/bin/sh", ["pgraft-guard", `${root}/node1/pg`]),
    startAs("/usr/bin/postgres", ["-D", `${root}/node1/pg`]),
    startAs("postgres: walwriter", [], root),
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
  const ends = await Promise.all(started.map(({ status }) => status));
  await Promise.all(started.map(({ stdin }) => stdin.close()));
  assertEquals(ends.map(({ signal }) => signal), [...Array(4).fill("SIGKILL"), ...Array(4).fill("SIGTERM")]);
});

Deno.test("removeStaleDirectories() ends what a killed demo left, and leaves the living ones alone", async () => {
  const [own, living, dead] = [await createLabDirectory(), await createLabDirectory(), await createLabDirectory()];
  await using left = await startAs("postgres: checkpointer", [], dead);
  try {
    // The same process id of another beginning is another process.
    await Deno.writeTextFile(join(dead, "demo.pid"), `${Deno.pid} 1\n`);
    assertEquals(processesUsing(dead), [left.pid]);
    const swept = await removeStaleDirectories(own);
    assert(swept.includes(dead) && !swept.includes(living));
    await left.status;
    await left.stdin.close();
    assertEquals(processStartTime(left.pid), null);
    await Deno.writeTextFile(join(living, "demo.pid"), "");
    await removeStaleDirectories(own);
    assertEquals((await Deno.stat(living)).isDirectory, true);
  } finally {
    await Promise.all([own, living].map(removeLabDirectory));
  }
});

Deno.test("freePorts() finds others while some are taken", () => {
  const first = freePorts(15);
  const listeners = first.map((port) => Deno.listen({ hostname: "127.0.0.1", port }));
  const second = freePorts(15);
  for (const listener of listeners) listener.close();
  assertEquals(new Set([...first, ...second]).size, 30);
});

Deno.test("two demos get different ports, also if they draw the same numbers", () => {
  using marks = new DisposableStack();
  const ports = [1, 1].flatMap((seed) => reserveDemoPorts(15, marks, seededRandom(seed)));
  assertEquals(new Set(ports).size, 30);
});
