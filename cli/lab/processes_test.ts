// A "lab" is the temporary cluster of a command such as `pgraft demo`. Its directory has a file, demo.pid, with the PID
// and the start time of the process that owns it. Once that process is gone, the directory is stale.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { freePorts, pathExists, seededRandom, sendSignal } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { reserveDemoPorts } from "../demo/ports.ts";
import { createLabDirectory, removeLabDirectory, removeStaleDirectories } from "./directory.ts";
import { processesUsing, processStartTime } from "./processes.ts";

const PREFIX = "pgraft-demo-";

/** The owner's PID exists, but with another start time. So the owner has exited, and its PID was reused. */
const DEAD_OWNER = `${Deno.pid} 1\n`;

/** A process that only looks like `program`, and runs until it gets a signal or is disposed of. */
interface FakeProcess extends AsyncDisposable {
  readonly pid: number;
  /** Sends SIGTERM, and returns the signal that has ended the process. SIGKILL means that it had been killed before. */
  terminate(): Promise<Deno.Signal | null>;
}

/** Starts a process that has this name, these arguments and this working directory. */
async function startAs(
  program: string,
  { args = [], cwd = "/" }: { args?: string[]; cwd?: string },
): Promise<FakeProcess> {
  // `exec -a` sets the name of a shell that prints a line, and then waits for input that never comes.
  const script = `exec -a "$0" sh -c 'echo; read line' "$@"`;
  const command = new Deno.Command("bash", {
    args: ["-c", script, program, ...args],
    cwd,
    stdout: "piped",
    stdin: "piped",
  });
  const child = command.spawn();
  // Its first output shows that it has its new name.
  for await (const _ of child.stdout) break;
  return {
    pid: child.pid,
    async terminate(): Promise<Deno.Signal | null> {
      sendSignal(child.pid, "SIGTERM");
      return (await child.status).signal;
    },
    async [Symbol.asyncDispose](): Promise<void> {
      await child.stdin.close();
      await child.status;
    },
  };
}

Deno.test("removeLabDirectory() kills the lab's processes", async () => {
  const root = await createLabDirectory();
  await using node = await startAs("pgraft", { args: ["serve", "--config", `${root}/node1.conf`] });
  // The guard is the script that stops PostgreSQL if its node dies.
  await using guard = await startAs("/bin/sh", { args: ["pgraft-guard", `${root}/node1/pg`] });
  await using postmaster = await startAs("/usr/bin/postgres", { args: ["-D", `${root}/node1/pg`] });
  await using walWriter = await startAs("postgres: walwriter", { cwd: root });

  await removeLabDirectory(root);

  // A process that is still alive would end with the SIGTERM of `terminate()`.
  assertEquals(await node.terminate(), "SIGKILL");
  assertEquals(await guard.terminate(), "SIGKILL");
  assertEquals(await postmaster.terminate(), "SIGKILL");
  assertEquals(await walWriter.terminate(), "SIGKILL");
});

Deno.test("removeLabDirectory() spares the user's processes that merely use the directory", async () => {
  const root = await createLabDirectory();
  await using tail = await startAs("tail", { args: ["-f", `${root}/node1.log`] });
  await using shell = await startAs("bash", { cwd: root });
  await using psql = await startAs("psql", { args: ["-h", `${root}/node1/run`, "postgres"] });
  await using otherNode = await startAs("pgraft", { args: ["serve", "--config", "/etc/pgraft.conf"], cwd: root });

  await removeLabDirectory(root);

  assertEquals(await tail.terminate(), "SIGTERM");
  assertEquals(await shell.terminate(), "SIGTERM");
  assertEquals(await psql.terminate(), "SIGTERM");
  assertEquals(await otherNode.terminate(), "SIGTERM");
});

/** Runs a test with two labs of this process, side by side. It cleans up as the first, and examines the second. */
function withTwoLabs(run: (own: string, other: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (parent) => {
    await run(await createLabDirectory(PREFIX, parent), await createLabDirectory(PREFIX, parent));
  });
}

Deno.test("removeStaleDirectories() removes a lab whose owner has exited, with its processes", () =>
  withTwoLabs(async (own, other) => {
    await using orphan = await startAs("postgres: checkpointer", { cwd: other });
    await Deno.writeTextFile(join(other, "demo.pid"), DEAD_OWNER);
    assertEquals(processesUsing(other), [orphan.pid]);

    const removed = await removeStaleDirectories(own);

    assertEquals(removed, [other]);
    assertEquals(await orphan.terminate(), "SIGKILL");
    assertEquals(processStartTime(orphan.pid), null);
  }));

Deno.test("removeStaleDirectories() keeps a lab whose owner is running", () =>
  withTwoLabs(async (own, other) => {
    const removed = await removeStaleDirectories(own);

    assertEquals(removed, []);
    assert(await pathExists(other));
  }));

Deno.test("removeStaleDirectories() keeps a lab whose owner has not written its PID yet", () =>
  withTwoLabs(async (own, other) => {
    await Deno.writeTextFile(join(other, "demo.pid"), "");

    await removeStaleDirectories(own);

    assert(await pathExists(other));
  }));

/** Three nodes with five ports each. */
const PORTS_PER_LAB = 15;

Deno.test("freePorts() skips the ports on which another lab listens", () => {
  using listeners = new DisposableStack();
  const first = freePorts(PORTS_PER_LAB);
  for (const port of first) listeners.use(Deno.listen({ hostname: "127.0.0.1", port }));

  const second = freePorts(PORTS_PER_LAB);

  assertEquals(new Set([...first, ...second]).size, 2 * PORTS_PER_LAB);
});

Deno.test("reserveDemoPorts() gives two labs different ports, even if they draw the same random numbers", () => {
  using reservations = new DisposableStack();

  const first = reserveDemoPorts(PORTS_PER_LAB, reservations, seededRandom(1));
  const second = reserveDemoPorts(PORTS_PER_LAB, reservations, seededRandom(1));

  assertEquals(new Set([...first, ...second]).size, 2 * PORTS_PER_LAB);
});
