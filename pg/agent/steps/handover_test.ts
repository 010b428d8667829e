// Tests the switchover that a primary requests when its node is shut down.

import { assertEquals } from "@std/assert";
import { type Clock, systemClock } from "../../../base/mod.ts";
import { openState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { report } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterCommand, SWITCHOVER } from "../../cluster/mod.ts";
import type { AgentReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { handOverPrimaryRole } from "./handover.ts";

const NO_WAIT = { proposal: undefined, waitedMs: 0 };
const NO_UPSTREAM = { state: "running", following: null } as const;

/**
 * Stops a primary whose standbys report `patch` until `reconnectMs`. Returns its first proposal, and when it
 * returned.
 */
async function stopPrimary(
  patch: Partial<AgentReport>,
  reconnectMs: number,
): Promise<{ proposal: string | undefined; waitedMs: number }> {
  let nowMs = 0;
  // Time passes only while the agent pauses.
  const clock: Clock = {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      nowMs += delayMs;
      return systemClock().after(0, run);
    },
  };
  const proposed: string[] = [];
  await handOverPrimaryRole({
    clock,
    options: { id: 1 },
    ports: {
      // The switchover begins at once.
      state: () => proposed.length > 0 ? sealingState() : openState(),
      reportOf: (id: number) => id === 1 ? null : report(id, nowMs < reconnectMs ? patch : {}),
      propose: ({ type }: ClusterCommand) => Promise.resolve(proposed.push(type)),
      wallMs: () => 0,
    },
  } as unknown as Context);
  return { proposal: proposed[0], waitedMs: nowMs };
}

Deno.test("a stopping primary waits for standbys that are reconnecting, and then switches over (R32)", async () => {
  assertEquals((await stopPrimary(NO_UPSTREAM, 1000)).proposal, "switchover");
  assertEquals((await stopPrimary({ ...NO_UPSTREAM, state: "starting", role: "none" }, 1000)).proposal, "switchover");
});

Deno.test("a stopping primary waits for a bounded time, and not for standbys that stop or are cloned", async () => {
  assertEquals(await stopPrimary(NO_UPSTREAM, Infinity), { proposal: undefined, waitedMs: SWITCHOVER.reconnectMs });
  assertEquals(await stopPrimary({ ...NO_UPSTREAM, isStopping: true }, Infinity), NO_WAIT);
  assertEquals(await stopPrimary({ ...NO_UPSTREAM, state: "cloning", role: "none" }, Infinity), NO_WAIT);
});
