// Tests the on_role_change command with real shell scripts. The hook observes reports on the local PostgreSQL, and runs
// the command with the new role as its argument. Each script runs in a temporary directory, and appends to `out` there.
import { assert, assertEquals, assertGreaterOrEqual, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { describeLogEvent } from "../../base/mod.ts";
import type { AgentReport, RoleChange } from "../../pg/policy/mod.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { describeHookFailure, RoleHook } from "./role_hook.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** How long a command, or a wait for one, may take. No passing test comes near it. */
const LIMIT_MS = 10_000;

const NODE_ID = 7;
const TIMELINE = 4;
/** The primary's epoch: the number of its term of office. */
const EPOCH = 3;

// Reports on the local PostgreSQL. A primary is open if it accepts clients.
const STANDBY = report("standby");
const OPEN_PRIMARY = report("primary", { open: true });
const CLOSED_PRIMARY = report("primary", { open: false });
const STOPPED = report("none");

Deno.test("the hook runs once for each role change that clients can see", async () => {
  await using fixture = await createHook(
    'echo "$1 from=$PGRAFT_FORMER_ROLE node=$PGRAFT_NODE_ID epoch=$PGRAFT_EPOCH timeline=$PGRAFT_TIMELINE" >> out',
  );
  const steps = [
    { observed: STANDBY, role: "standby" },
    { observed: STANDBY, role: "standby" },
    // A promoted node counts as a standby until it accepts connections.
    { observed: CLOSED_PRIMARY, role: "standby" },
    { observed: OPEN_PRIMARY, role: "primary" },
    // A primary that no longer accepts them has no role.
    { observed: CLOSED_PRIMARY, role: "none" },
    { observed: STOPPED, role: "none" },
  ];

  for (const { observed, role } of steps) {
    fixture.hook.observe(observed);
    const { state, exitCode } = await waitForCommand(fixture.hook, role);
    assertEquals(state, "done");
    assertEquals(exitCode, 0);
  }
  await fixture.hook.serverStopped();

  assertEquals(await fixture.written(), [
    // This standby follows no primary, so it has no epoch.
    `standby from= node=${NODE_ID} epoch=0 timeline=${TIMELINE}`,
    `primary from=standby node=${NODE_ID} epoch=${EPOCH} timeline=${TIMELINE}`,
    `none from=primary node=${NODE_ID} epoch=${EPOCH} timeline=${TIMELINE}`,
  ]);
});

Deno.test("the hook skips to the latest role if the role changes while it runs", async () => {
  // The script blocks until the file `go` exists.
  await using fixture = await createHook('echo "$1" >> out; while [ ! -e go ]; do sleep 0.02; done');
  const { hook, directory, written } = fixture;
  hook.observe(STANDBY);
  await until(async () => (await written()).length > 0);

  for (const observed of [STOPPED, OPEN_PRIMARY, STOPPED, OPEN_PRIMARY]) hook.observe(observed);
  await Deno.writeTextFile(join(directory, "go"), "");
  await waitForCommand(hook, "primary");

  assertEquals(await written(), ["standby", "primary"]);
});

Deno.test("the hook records the outcome of a command that fails", async () => {
  await using fixture = await createHook("echo no such address >&2; exit 3");
  const beforeMs = Date.now();

  fixture.hook.observe(STANDBY);
  const outcome = await waitForCommand(fixture.hook, "standby");

  assertEquals(outcome.exitCode, 3);
  assertEquals(outcome.said, "no such address");
  assertGreaterOrEqual(outcome.atMs, beforeMs);
});

Deno.test("the hook logs a warning about a command that fails", async (t) => {
  await using fixture = await createHook("echo no such address >&2; exit 3");

  fixture.hook.observe(STANDBY);
  const failure = describeHookFailure(await waitForCommand(fixture.hook, "standby"));

  assertStringIncludes(failure, "exited with code 3");
  await assertWording(t, failure);
  assert(fixture.log.some((line) => line.startsWith("warning: role_hook_failed") && line.includes(failure)));
});

Deno.test("the hook kills a command that times out, including its child", async () => {
  // The script writes the process ID of a child that hangs, and waits for it.
  await using fixture = await createHook('sleep 3600 & echo "$!" >> out; wait', { timeoutMs: 200 });

  fixture.hook.observe(STANDBY);
  const outcome = await waitForCommand(fixture.hook, "standby");

  assertEquals(outcome.state, "timed_out");
  assertEquals(outcome.exitCode, null);
  const [childPid] = await fixture.written();
  await until(() => hasExited(childPid));
});

Deno.test("the hook records a command that cannot be started", async (t) => {
  await using fixture = await createHook("");
  await Deno.remove(join(fixture.directory, "hook"));

  fixture.hook.observe(STANDBY);
  const outcome = await waitForCommand(fixture.hook, "standby");

  assertEquals(outcome.state, "not_started");
  // The real reason contains a temporary path.
  const failure = describeHookFailure({ ...outcome, said: "REASON" });
  assertStringIncludes(failure, "could not be run: REASON");
  await assertWording(t, failure);
});

Deno.test("disposing of the hook kills a running command", async () => {
  // The script hangs for every role except none.
  await using fixture = await createHook('echo "$1" >> out; [ "$1" = none ] || sleep 3600');
  fixture.hook.observe(STANDBY);
  await until(async () => (await fixture.written()).length > 0);

  await fixture.hook[Symbol.asyncDispose]();

  assertEquals(fixture.hook.last?.exitCode, null, "a killed process has no exit code");
});

Deno.test("serverStopped() runs the command for the role none", async () => {
  await using fixture = await createHook('echo "$1" >> out');
  fixture.hook.observe(OPEN_PRIMARY);
  await waitForCommand(fixture.hook, "primary");

  await fixture.hook.serverStopped();

  assertEquals(await fixture.written(), ["primary", "none"]);
  assertEquals(fixture.hook.last?.state, "done");
});

Deno.test("the hook does nothing if no command is configured", async () => {
  const { local } = await idleNode();
  const hook = new RoleHook(local, () => {});

  hook.observe(STANDBY);

  assertEquals(hook.last, null);
  await hook.serverStopped();
});

interface Fixture extends AsyncDisposable {
  readonly hook: RoleHook;
  readonly directory: string;
  /** The hook's log events, as "LEVEL: CODE FIELDS". */
  readonly log: readonly string[];
  /** The lines that the script has written to `out`. */
  written(): Promise<string[]>;
}

/** Creates a hook that runs this script, which is stored in the file `hook`. */
async function createHook(script: string, { timeoutMs = LIMIT_MS } = {}): Promise<Fixture> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-hook-" });
  const command = join(directory, "hook");
  await Deno.writeTextFile(command, `#!/bin/sh\ncd ${directory}\n${script}\n`, { mode: 0o755 });
  const { local } = await idleNode([`--node-id=${NODE_ID}`, `--cluster-members=${NODE_ID}@127.0.0.1:7400`]);
  Object.assign(local.config.postgresql, { onRoleChange: command, onRoleChangeTimeoutMs: timeoutMs });
  const log: string[] = [];
  const hook = new RoleHook(
    local,
    (level, code, _text, fields) => log.push(`${level}: ${describeLogEvent(code, fields)}`),
  );
  return {
    hook,
    directory,
    log,
    written: async () => {
      const text = await Deno.readTextFile(join(directory, "out")).catch(() => "");
      return text.split("\n").filter((line) => line !== "");
    },
    [Symbol.asyncDispose]: async () => {
      await hook[Symbol.asyncDispose]();
      await Deno.remove(directory, { recursive: true });
    },
  };
}

async function until(isMet: () => Promise<boolean> | boolean): Promise<void> {
  const deadlineMs = performance.now() + LIMIT_MS;
  while (!await isMet()) {
    if (performance.now() > deadlineMs) throw new Error("Timed out while polling");
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

/** Waits until the command for `role` has finished, and returns its outcome. */
async function waitForCommand(hook: RoleHook, role: string): Promise<RoleChange> {
  await until(() => hook.last?.role === role && hook.last.state !== "running");
  assert(hook.last);
  return hook.last;
}

/** Whether a process is gone, or a zombie. */
function hasExited(pid: string | undefined): Promise<boolean> {
  return Deno.readTextFile(`/proc/${pid}/stat`).then((stat) => stat.includes(" Z "), () => true);
}

/** Builds a report. The hook reads only the role, the timeline, the epoch and `open`. */
function report(role: AgentReport["role"], { open }: { open: boolean | null } = { open: null }): AgentReport {
  const primary = open === null ? null : {
    epoch: EPOCH,
    flushLsn: 1,
    standbys: [],
    absent: [],
    open,
    hasCheckpoint: true,
    switchover: 0,
    syncWaiters: 0,
    confirmedLsn: 0,
    probeLsn: 0,
    admitted: [],
  };
  return {
    id: 1,
    boot: "b",
    sequence: 1,
    pledge: 3,
    incarnation: 10,
    state: "running",
    role,
    sealed: 0,
    position: null,
    timeline: TIMELINE,
    replayLsn: 1,
    primary,
    following: null,
    config: { version: 0, pendingRestart: [], fault: null },
    needsClone: false,
    readyForSwitchover: 0,
    trouble: null,
  };
}
