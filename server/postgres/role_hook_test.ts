import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { describeLogEvent } from "../../base/mod.ts";
import type { AgentReport, RoleChange } from "../../pg/policy/mod.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { describeHookFailure, RoleHook } from "./role_hook.ts";

const assertWording = wordingOf(import.meta.url);

const LIMIT_MS = 10_000;

function report(role: AgentReport["role"], open: boolean | null = null): AgentReport {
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

interface Kit {
  readonly directory: string;
  readonly log: string[];
  hook(script: string, timeoutMs?: number): Promise<RoleHook>;
  /** What the script wrote to its file. */
  written(): Promise<string[]>;
}

async function withScript(run: (kit: Kit) => Promise<void>): Promise<void> {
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

async function until<T>(look: () => Promise<T | null> | T | null): Promise<T> {
  const deadlineMs = performance.now() + LIMIT_MS;
  for (;;) {
    const seen = await look();
    if (seen !== null) return seen;
    if (performance.now() > deadlineMs) throw new Error("It did not come true");
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

function ended(hook: RoleHook, role: string): Promise<RoleChange> {
  return until(() => {
    const last = hook.last;
    return last?.role === role && last.state !== "running" ? last : null;
  });
}

Deno.test("the command runs once for each role that clients see", () =>
  withScript(async (kit) => {
    const hook = await kit.hook('echo "$1 $PGRAFT_FORMER_ROLE $PGRAFT_NODE_ID $PGRAFT_EPOCH $PGRAFT_TIMELINE" >> out');
    const steps: readonly (readonly [AgentReport, string])[] = [
      [report("standby"), "standby"],
      [report("standby"), "standby"],
      // A winner that has not opened is what it was.
      [report("primary", false), "standby"],
      [report("primary", true), "primary"],
      [report("primary", false), "none"],
      [report("none"), "none"],
    ];
    for (const [seen, role] of steps) {
      hook.observe(seen);
      const { state, exitCode } = await ended(hook, role);
      assertEquals([state, exitCode], ["done", 0]);
    }
    await hook.serverStopped();
    assertEquals(await kit.written(), ["standby  7 0 4", "primary standby 7 3 4", "none primary 7 3 4"]);
  }));

Deno.test("of the roles that change while the command runs, only the last is passed on", () =>
  withScript(async (kit) => {
    const hook = await kit.hook('echo "$1" >> out; while [ ! -e go ]; do sleep 0.02; done');
    hook.observe(report("standby"));
    await until(async () => (await kit.written()).length || null);
    for (const seen of [report("none"), report("primary", true)]) {
      hook.observe(seen);
    }
    hook.observe(report("none"));
    hook.observe(report("primary", true));
    await Deno.writeTextFile(join(kit.directory, "go"), "");
    await ended(hook, "primary");
    await hook[Symbol.asyncDispose]();
    assertEquals(await kit.written(), ["standby", "primary"]);
  }));

Deno.test("the command's outcome is recorded: an exit, a kill with its children at the deadline, or no start", (t) =>
  withScript(async (kit) => {
    const failing = await kit.hook("echo no such address >&2; exit 3");
    const beforeMs = Date.now();
    failing.observe(report("standby"));
    const { exitCode, said, atMs, ...rest } = await ended(failing, "standby");
    assertEquals([exitCode, said], [3, "no such address"]);
    assert(atMs >= beforeMs);
    const failure = describeHookFailure({ exitCode, said, atMs, ...rest });
    await assertWording(t, failure);
    assert(kit.log.some((line) => /^warning: role_hook_failed/.test(line) && line.includes(failure)));
    await failing[Symbol.asyncDispose]();

    const slow = await kit.hook('sleep 3600 & echo "$!" >> out; wait', 200);
    slow.observe(report("standby"));
    const late = await ended(slow, "standby");
    assertEquals([late.state, late.exitCode], ["timed_out", null]);
    const [pid] = await kit.written();
    await until(() =>
      Deno.readTextFile(`/proc/${pid}/stat`).then((stat) => / Z /.test(stat) ? "gone" : null, () => "gone")
    );
    await slow[Symbol.asyncDispose]();

    const missing = await kit.hook("");
    await Deno.remove(join(kit.directory, "hook"));
    missing.observe(report("standby"));
    const none = await ended(missing, "standby");
    assertEquals(none.state, "not_started");
    await assertWording(t, describeHookFailure({ ...none, said: "REASON" }));
    await missing[Symbol.asyncDispose]();
  }));

Deno.test("a stop ends the running command, and reports PostgreSQL's stop if that stops too", () =>
  withScript(async (kit) => {
    const hook = await kit.hook('echo "$1" >> out; [ "$1" = none ] || sleep 3600');
    hook.observe(report("standby"));
    await until(async () => (await kit.written()).length || null);
    await hook[Symbol.asyncDispose]();
    assertEquals(hook.last?.exitCode, null);
    const other = await kit.hook('echo "$1" >> out');
    other.observe(report("primary", true));
    await ended(other, "primary");
    await other.serverStopped();
    assertEquals((await kit.written()).slice(-2), ["primary", "none"]);
    assert(other.last?.state === "done");
  }));

Deno.test("without a command nothing is run", async () => {
  const hook = new RoleHook((await idleNode()).local, () => {});
  hook.observe(report("standby"));
  assertEquals(hook.last, null);
  await hook.serverStopped();
});
