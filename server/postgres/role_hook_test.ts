/**
 * Tests the on_role_change command with real shell scripts. Each script runs in a temporary directory, and appends to
 * the file `out` there.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { describeLogEvent } from "../../base/mod.ts";
import type { AgentReport, RoleChange } from "../../pg/policy/mod.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { describeHookFailure, RoleHook } from "./role_hook.ts";

const assertWording = wordingOf(import.meta.url);

const LIMIT_MS = 10_000;

/** An agent's report. For a primary, `open` says whether it accepts connections. */
function report(role: AgentReport["role"], { open }: { open: boolean | null } = { open: null }): AgentReport {
  const primary = open === null ? null : {
    epoch: 3,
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
    timeline: 4,
    replayLsn: 1,
    primary,
    following: null,
    config: { version: 0, pendingRestart: [], fault: null },
    needsClone: false,
    readyForSwitchover: 0,
    trouble: null,
  };
}

interface Fixture {
  readonly directory: string;
  readonly log: string[];
  /** Creates a hook on node 7 that runs this script. */
  hook(script: string, timeoutMs?: number): Promise<RoleHook>;
  /** What the script wrote to its file. */
  written(): Promise<string[]>;
}

async function withScript(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-hook-" });
  const log: string[] = [];
  try {
    await run({
      directory,
      log,
      async hook(script, timeoutMs = LIMIT_MS): Promise<RoleHook> {
        const command = join(directory, "hook");
        await Deno.writeTextFile(command, `#!/bin/sh\ncd ${directory}\n${script}\n`);
        await Deno.chmod(command, 0o755);
        const { local } = await idleNode(["--node-id=7", "--cluster-members=7@127.0.0.1:7400"]);
        Object.assign(local.config.postgresql, { onRoleChange: command, onRoleChangeTimeoutMs: timeoutMs });
        return new RoleHook(
          local,
          (level, code, _message, fields) => log.push(`${level}: ${describeLogEvent(code, fields)}`),
        );
      },
      written: async () =>
        (await Deno.readTextFile(join(directory, "out")).catch(() => "")).split("\n").filter((line) => line !== ""),
    });
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** Polls until the result is not null. */
async function until<T>(poll: () => Promise<T | null> | T | null): Promise<T> {
  const deadlineMs = performance.now() + LIMIT_MS;
  for (;;) {
    const current = await poll();
    if (current !== null) return current;
    if (performance.now() > deadlineMs) throw new Error("Timed out while polling");
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

/** Waits until the command for `role` has finished, and returns its outcome. */
function waitForHook(hook: RoleHook, role: string): Promise<RoleChange> {
  return until(() => {
    const last = hook.last;
    return last?.role === role && last.state !== "running" ? last : null;
  });
}

Deno.test("the hook runs once for each role change that clients can see", () =>
  withScript(async (fixture) => {
    const hook = await fixture.hook(
      'echo "$1 $PGRAFT_FORMER_ROLE $PGRAFT_NODE_ID $PGRAFT_EPOCH $PGRAFT_TIMELINE" >> out',
    );
    const steps: readonly (readonly [AgentReport, string])[] = [
      [report("standby"), "standby"],
      [report("standby"), "standby"],
      // A promoted node counts as a standby until it accepts connections.
      [report("primary", { open: false }), "standby"],
      [report("primary", { open: true }), "primary"],
      [report("primary", { open: false }), "none"],
      [report("none"), "none"],
    ];

    for (const [current, role] of steps) {
      hook.observe(current);
      const { state, exitCode } = await waitForHook(hook, role);
      assertEquals([state, exitCode], ["done", 0]);
    }
    await hook.serverStopped();

    // Each line has the new role, the former role, the node ID, the epoch and the timeline.
    assertEquals(await fixture.written(), ["standby  7 0 4", "primary standby 7 3 4", "none primary 7 3 4"]);
  }));

Deno.test("the hook skips to the latest role if the role changes while it runs", () =>
  withScript(async (fixture) => {
    // The script blocks until the file `go` exists.
    const hook = await fixture.hook('echo "$1" >> out; while [ ! -e go ]; do sleep 0.02; done');
    hook.observe(report("standby"));
    await until(async () => (await fixture.written()).length || null);

    for (const current of [report("none"), report("primary", { open: true })]) {
      hook.observe(current);
    }
    hook.observe(report("none"));
    hook.observe(report("primary", { open: true }));

    await Deno.writeTextFile(join(fixture.directory, "go"), "");
    await waitForHook(hook, "primary");
    await hook[Symbol.asyncDispose]();

    assertEquals(await fixture.written(), ["standby", "primary"]);
  }));

Deno.test("the hook records an exit code, a timeout and a failure to start", (t) =>
  withScript(async (fixture) => {
    // A script that fails.
    const failing = await fixture.hook("echo no such address >&2; exit 3");
    const beforeMs = Date.now();
    failing.observe(report("standby"));
    const { exitCode, said, atMs, ...rest } = await waitForHook(failing, "standby");
    assertEquals([exitCode, said], [3, "no such address"]);
    assert(atMs >= beforeMs);
    const failure = describeHookFailure({ exitCode, said, atMs, ...rest });
    await assertWording(t, failure);
    assert(fixture.log.some((line) => /^warning: role_hook_failed/.test(line) && line.includes(failure)));
    await failing[Symbol.asyncDispose]();

    // A script that exceeds its 200 ms is killed, together with its child.
    const slow = await fixture.hook('sleep 3600 & echo "$!" >> out; wait', 200);
    slow.observe(report("standby"));
    const timedOut = await waitForHook(slow, "standby");
    assertEquals([timedOut.state, timedOut.exitCode], ["timed_out", null]);
    const [pid] = await fixture.written();
    await until(() =>
      Deno.readTextFile(`/proc/${pid}/stat`).then((stat) => / Z /.test(stat) ? "gone" : null, () => "gone")
    );
    await slow[Symbol.asyncDispose]();

    // A script that does not exist.
    const missing = await fixture.hook("");
    await Deno.remove(join(fixture.directory, "hook"));
    missing.observe(report("standby"));
    const notStarted = await waitForHook(missing, "standby");
    assertEquals(notStarted.state, "not_started");
    await assertWording(t, describeHookFailure({ ...notStarted, said: "REASON" }));
    await missing[Symbol.asyncDispose]();
  }));

Deno.test("disposing of the hook kills a running command, and stopping PostgreSQL reports the role none", () =>
  withScript(async (fixture) => {
    const hook = await fixture.hook('echo "$1" >> out; [ "$1" = none ] || sleep 3600');
    hook.observe(report("standby"));
    await until(async () => (await fixture.written()).length || null);

    await hook[Symbol.asyncDispose]();
    assertEquals(hook.last?.exitCode, null);

    const other = await fixture.hook('echo "$1" >> out');
    other.observe(report("primary", { open: true }));
    await waitForHook(other, "primary");
    await other.serverStopped();
    assertEquals((await fixture.written()).slice(-2), ["primary", "none"]);
    assert(other.last?.state === "done");
  }));

Deno.test("the hook does nothing if no command is configured", async () => {
  const hook = new RoleHook((await idleNode()).local, () => {});
  hook.observe(report("standby"));
  assertEquals(hook.last, null);
  await hook.serverStopped();
});
