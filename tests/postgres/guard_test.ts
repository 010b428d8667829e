import { assert, assertEquals, assertRejects } from "@std/assert";
import { cwdOf, present } from "../../base/mod.ts";
import {
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  untilInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { GUARD_TAKEOVER_FILE } from "../../pg/instance/server/guard.ts";
import type { Postmaster } from "../../pg/instance/server/postmaster.ts";
import { auxiliaryProcesses, listTitles, titleOf } from "../../pg/instance/host/processes.ts";

const GRACE_MS = 300;

/** An agent that starts a guard, says so, and lives until it is killed. */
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

async function startAgent(kit: InstanceKit, made: TestInstance): Promise<Deno.ChildProcess> {
  const script = `${kit.root}/agent.ts`;
  await Deno.writeTextFile(script, AGENT);
  const door = new URL("../../pg/instance/mod.ts", import.meta.url).href;
  const config = new URL("../../deno.json", import.meta.url).pathname;
  const agent = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", `--config=${config}`, script, door, JSON.stringify(made.options)],
    stdout: "piped",
  }).spawn();
  const reader = agent.stdout.getReader();
  const { value } = await reader.read();
  assertEquals(new TextDecoder().decode(value), "guarded");
  await reader.cancel();
  return agent;
}

async function started(kit: InstanceKit): Promise<TestInstance> {
  const made = await kit.initialized("a");
  await made.instance.files.render(STANDALONE);
  await made.instance.start();
  return made;
}

async function postmasterOf(made: TestInstance): Promise<Postmaster> {
  return present(await made.instance.processes.postmaster(), "a postmaster");
}

/** Runs a program called `name` in the data directory, and deletes its file as a package upgrade does. */
async function runInDataDir(kit: InstanceKit, made: TestInstance, name: string): Promise<Deno.ChildProcess> {
  const path = `${kit.root}/${name}`;
  await Deno.copyFile("/bin/sleep", path);
  const child = new Deno.Command(path, { args: ["600"], cwd: made.dataDir }).spawn();
  await Deno.remove(path);
  return child;
}

function guards(made: TestInstance): number {
  const names = [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter((pid) => pid > 0);
  return names.filter((pid) => {
    const title = titleOf(pid);
    return title.includes("pgraft-guard") && title.includes(made.dataDir);
  }).length;
}

async function kill(agent: Deno.ChildProcess): Promise<void> {
  agent.kill("SIGKILL");
  await agent.status;
}

Deno.test("the guard stops PostgreSQL when the agent was killed (R8)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const agent = await startAgent(kit, made);
    assertEquals(guards(made), 1);
    await kill(agent);
    await untilInstance("PostgreSQL is stopped", () => !made.instance.processes.isOccupied());
    await untilInstance("the guard is gone", () => guards(made) === 0);
  }));

Deno.test("the guard kills a postmaster that is frozen (R8, R23)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const agent = await startAgent(kit, made);
    const postmaster = await made.instance.processes.postmaster();
    assert(postmaster !== null);
    Deno.kill(postmaster.pid, "SIGSTOP");
    await kill(agent);
    await untilInstance("PostgreSQL is stopped", () => !made.instance.processes.isOccupied());
    await untilInstance("the guard is gone", () => guards(made) === 0);
  }));

Deno.test("a guard that was taken over leaves PostgreSQL alone (R8)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const agent = await startAgent(kit, made);
    const guard = await made.instance.processes.startGuard({ graceMs: LIMIT_MS, postmaster: await postmasterOf(made) });
    assertEquals(guards(made), 2);
    await kill(agent);
    await untilInstance("the former guard is gone", () => guards(made) === 1);
    assert(await made.instance.processes.postmaster() !== null);
    await guard.release();
    assertEquals(guards(made), 0);
    assert(await made.instance.processes.postmaster() !== null);
  }));

Deno.test("a guard whose token can't be written exits and leaves PostgreSQL running (R8)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const { processes, data } = made.instance;
    await Deno.mkdir(`${data.runDir}/${GUARD_TAKEOVER_FILE}`);
    const postmaster = await postmasterOf(made);
    await assertRejects(() => processes.startGuard({ graceMs: GRACE_MS, postmaster }));
    await untilInstance("the guard is gone", () => guards(made) === 0 || !processes.isOccupied());
    assert(processes.isOccupied(), "PostgreSQL was stopped");
  }));

Deno.test("the guard does not stop a later server in the same data directory (R8)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const agent = await startAgent(kit, made);
    const tokenFile = `${made.instance.data.runDir}/${GUARD_TAKEOVER_FILE}`;
    const token = await Deno.readTextFile(tokenFile);
    await made.instance.processes.killAll();
    await made.instance.start();
    // The token is unchanged if the guard's own agent has restarted the server.
    await Deno.writeTextFile(tokenFile, token);
    await kill(agent);
    await untilInstance("the guard is gone", () => guards(made) === 0);
    assert(made.instance.processes.isOccupied(), "PostgreSQL was stopped");
  }));

Deno.test("the guard kills the children of its dead postmaster, and no other program (R8)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    const agent = await startAgent(kit, made);
    await using shell = await runInDataDir(kit, made, "bash");
    const orphan = present(auxiliaryProcesses(listTitles(made.dataDir), "startup")[0], "the startup process");
    Deno.kill(orphan.pid, "SIGSTOP");
    Deno.kill((await postmasterOf(made)).pid, "SIGKILL");
    await kill(agent);
    await untilInstance("the guard is gone", () => guards(made) === 0);
    assertEquals([cwdOf(orphan.pid), cwdOf(shell.pid)], [null, made.dataDir]);
  }));

Deno.test("other programs in the data directory survive a stop and do not block a start (R23)", () =>
  withKit(async (kit) => {
    const made = await started(kit);
    await using shell = await runInDataDir(kit, made, "bash");
    await using client = await runInDataDir(kit, made, "psql");
    await made.instance.stop("fast");
    await made.instance.processes.killAll();
    made.instance.data.requireStopped("rewind");
    await made.instance.start();
    assertEquals([cwdOf(shell.pid), cwdOf(client.pid)], [made.dataDir, made.dataDir]);
  }));

Deno.test("a stop kills postgres and pg_rewind even if their binaries were replaced (R23)", () =>
  withKit(async (kit) => {
    const made = await kit.initialized("a");
    for (const name of ["postgres", "pg_rewind"]) {
      await using orphan = await runInDataDir(kit, made, name);
      assert(made.instance.processes.isOccupied(), name);
      await made.instance.stop("immediate");
      assertEquals((await orphan.status).signal, "SIGKILL");
    }
  }));
