/**
 * Tests the guard: a small process that stops PostgreSQL if its agent (the pgraft process) dies, so that no
 * unsupervised primary keeps accepting writes. A new guard takes over from an old one by replacing its token file.
 * `processes.isOccupied()` tells whether any PostgreSQL process runs in the data directory.
 *
 * Rules in docs/internals/rules.md: R8 (the guard stops PostgreSQL if the agent does not return in time) and R23
 * (stopped means that none of PostgreSQL's programs works in the data directory).
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { cwdOf, present } from "../../base/mod.ts";
import {
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { GUARD_TAKEOVER_FILE } from "../../pg/instance/server/guard.ts";
import type { Postmaster } from "../../pg/instance/server/postmaster.ts";
import { auxiliaryProcesses, listTitles, titleOf } from "../../pg/instance/host/processes.ts";

/** How long after its agent's death a guard stops PostgreSQL. */
const GRACE_MS = 300;

/** The source of an agent that starts a guard, prints "guarded", and runs until it is killed. */
const AGENT = `
const { createInstance } = await import(Deno.args[0]);
const options = JSON.parse(Deno.args[1]);
const instance = await createInstance({
  ...options, parameters: new Map(), hbaRules: [], log: () => {},
});
await instance.processes.startGuard({ graceMs: ${GRACE_MS}, postmaster: await instance.processes.postmaster() });
Deno.stdout.writeSync(new TextEncoder().encode("guarded"));
setInterval(() => {}, 1000);
`;

Deno.test("the guard stops PostgreSQL when the agent was killed", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const agent = await startAgent(kit, server);
    assertEquals(countGuards(server), 1);

    await kill(agent);

    await waitUntil("PostgreSQL is stopped", () => !server.instance.processes.isOccupied());
    await waitUntil("the guard has exited", () => countGuards(server) === 0);
  }));

Deno.test("the guard kills a postmaster that is frozen", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const agent = await startAgent(kit, server);
    const postmaster = await postmasterOf(server);
    Deno.kill(postmaster.pid, "SIGSTOP");

    await kill(agent);

    await waitUntil("PostgreSQL is stopped", () => !server.instance.processes.isOccupied());
    await waitUntil("the guard has exited", () => countGuards(server) === 0);
  }));

Deno.test("a guard that another has replaced leaves PostgreSQL running when its agent is killed", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const agent = await startAgent(kit, server);
    const postmaster = await postmasterOf(server);
    // The successor's agent is this process, which stays alive.
    const successor = await server.instance.processes.startGuard({ graceMs: LIMIT_MS, postmaster });
    kit.defer(() => successor.release());
    assertEquals(countGuards(server), 2);

    await kill(agent);

    await waitUntil("the former guard has exited", () => countGuards(server) === 1);
    assertEquals(await server.instance.processes.postmaster(), postmaster);
  }));

Deno.test("a released guard leaves PostgreSQL running", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const postmaster = await postmasterOf(server);
    const guard = await server.instance.processes.startGuard({ graceMs: LIMIT_MS, postmaster });

    await guard.release();

    assertEquals(countGuards(server), 0);
    assertEquals(await server.instance.processes.postmaster(), postmaster);
  }));

Deno.test("a guard whose token cannot be written leaves PostgreSQL running", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const { processes, data } = server.instance;
    // A directory at the token's path makes the write fail.
    await Deno.mkdir(`${data.runDir}/${GUARD_TAKEOVER_FILE}`);
    const postmaster = await postmasterOf(server);

    await assertRejects(() => processes.startGuard({ graceMs: GRACE_MS, postmaster }));

    await waitUntil("the guard or PostgreSQL has exited", () => countGuards(server) === 0 || !processes.isOccupied());
    assert(processes.isOccupied(), "PostgreSQL was stopped");
  }));

Deno.test("the guard does not stop a later server in the same data directory", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const agent = await startAgent(kit, server);
    const tokenFile = `${server.instance.data.runDir}/${GUARD_TAKEOVER_FILE}`;
    const token = await Deno.readTextFile(tokenFile);

    await server.instance.processes.killAll();
    await server.instance.start();
    // The token is unchanged if the guard's own agent has restarted the server.
    await Deno.writeTextFile(tokenFile, token);

    await kill(agent);

    await waitUntil("the guard has exited", () => countGuards(server) === 0);
    assert(server.instance.processes.isOccupied(), "PostgreSQL was stopped");
  }));

Deno.test("the guard kills the children of its dead postmaster, and no other program", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    const agent = await startAgent(kit, server);
    // Only its name matters: "bash" is not one of PostgreSQL's programs.
    await using shell = await runInDataDir(kit, server, "bash");
    const orphan = present(auxiliaryProcesses(listTitles(server.dataDir), "startup")[0], "the startup process");
    // Frozen, the child cannot exit by itself when its postmaster dies.
    Deno.kill(orphan.pid, "SIGSTOP");
    Deno.kill((await postmasterOf(server)).pid, "SIGKILL");

    await kill(agent);

    await waitUntil("the guard has exited", () => countGuards(server) === 0);
    assert(!isAlive(orphan.pid));
    assert(isAlive(shell.pid));
  }));

Deno.test("other programs in the data directory survive a stop", () =>
  withInstances(async (kit) => {
    const server = await startServer(kit);
    await using shell = await runInDataDir(kit, server, "bash");
    await using client = await runInDataDir(kit, server, "psql");

    await server.instance.stop("fast");
    await server.instance.processes.killAll();

    assert(isAlive(shell.pid));
    assert(isAlive(client.pid));
  }));

Deno.test("other programs in the data directory do not count as a running server", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    await server.instance.files.render(STANDALONE);
    await using shell = await runInDataDir(kit, server, "bash");
    await using client = await runInDataDir(kit, server, "psql");

    // Both calls throw if a server runs.
    server.instance.data.requireStopped("rewind");
    await server.instance.start();

    assert(isAlive(shell.pid));
    assert(isAlive(client.pid));
  }));

for (const program of ["postgres", "pg_rewind"]) {
  Deno.test(`a stop kills ${program} even if its binary was replaced`, () =>
    withInstances(async (kit) => {
      const server = await kit.initialized("a");
      // runInDataDir() deletes the program's file once it runs, as a package upgrade does.
      await using orphan = await runInDataDir(kit, server, program);
      assert(server.instance.processes.isOccupied());

      await server.instance.stop("immediate");

      assertEquals((await orphan.status).signal, "SIGKILL");
    }));
}

async function startServer(kit: InstanceKit): Promise<TestInstance> {
  const server = await kit.initialized("a");
  await server.instance.files.render(STANDALONE);
  await server.instance.start();
  return server;
}

/** Starts an agent in a process of its own, and waits until its guard runs. */
async function startAgent(kit: InstanceKit, server: TestInstance): Promise<Deno.ChildProcess> {
  const script = `${kit.root}/agent.ts`;
  await Deno.writeTextFile(script, AGENT);
  const moduleUrl = new URL("../../pg/instance/mod.ts", import.meta.url).href;
  const config = new URL("../../deno.json", import.meta.url).pathname;
  const agent = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", `--config=${config}`, script, moduleUrl, JSON.stringify(server.options)],
    stdout: "piped",
  }).spawn();
  const reader = agent.stdout.getReader();
  const { value } = await reader.read();
  assertEquals(new TextDecoder().decode(value), "guarded");
  await reader.cancel();
  return agent;
}

async function postmasterOf(server: TestInstance): Promise<Postmaster> {
  return present(await server.instance.processes.postmaster(), "a postmaster");
}

/** Runs a program called `name` in the data directory, and deletes its file as a package upgrade does. */
async function runInDataDir(kit: InstanceKit, server: TestInstance, name: string): Promise<Deno.ChildProcess> {
  const path = `${kit.root}/${name}`;
  await Deno.copyFile("/bin/sleep", path);
  const child = new Deno.Command(path, { args: ["600"], cwd: server.dataDir }).spawn();
  await Deno.remove(path);
  return child;
}

function countGuards(server: TestInstance): number {
  const pids = [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter((pid) => pid > 0);
  return pids.filter((pid) => {
    const title = titleOf(pid);
    return title.includes("pgraft-guard") && title.includes(server.dataDir);
  }).length;
}

/** A process that has exited has no working directory, even while it is a zombie. */
function isAlive(pid: number): boolean {
  return cwdOf(pid) !== null;
}

async function kill(agent: Deno.ChildProcess): Promise<void> {
  agent.kill("SIGKILL");
  await agent.status;
}
