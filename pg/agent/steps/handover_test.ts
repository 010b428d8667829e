// Tests the switchover that a primary requests when its node is shut down.
//
// It is an ordinary switchover (rule R32 in docs/internals/rules.md), so it needs a standby that streams. The primary
// waits for one for up to `SWITCHOVER.reconnectMs`, which is 5 s.

import { assertEquals } from "@std/assert";
import { type Clock, systemClock } from "../../../base/mod.ts";
import { openState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { report } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterCommand, SWITCHOVER } from "../../cluster/mod.ts";
import type { AgentReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { handOverPrimaryRole } from "./handover.ts";

/** Part of the report of a standby that runs, but does not stream. */
const DISCONNECTED = { state: "running", following: null } as const;

/**
 * Shuts node 1, the primary, down in a stubbed context. Its standbys report `standbys` until `streamAtMs`, and then
 * stream. Returns the first Raft command that the primary proposes, and for how long it has waited.
 */
async function stopPrimary(
  { standbys, streamAtMs = Infinity }: { standbys: Partial<AgentReport>; streamAtMs?: number },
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
      reportOf: (id: number) => id === 1 ? null : report(id, nowMs < streamAtMs ? standbys : {}),
      propose: ({ type }: ClusterCommand) => Promise.resolve(proposed.push(type)),
      wallMs: () => 0,
    },
  } as unknown as Context);
  return { proposal: proposed[0], waitedMs: nowMs };
}

Deno.test("a stopping primary switches over once its standbys have reconnected", async () => {
  const { proposal } = await stopPrimary({ standbys: DISCONNECTED, streamAtMs: 1000 });

  assertEquals(proposal, "switchover");
});

Deno.test("a stopping primary switches over once its standbys have started", async () => {
  const { proposal } = await stopPrimary({
    standbys: { ...DISCONNECTED, state: "starting", role: "none" },
    streamAtMs: 1000,
  });

  assertEquals(proposal, "switchover");
});

Deno.test("a stopping primary gives up on standbys that do not reconnect in time", async () => {
  const result = await stopPrimary({ standbys: DISCONNECTED });

  assertEquals(result, { proposal: undefined, waitedMs: SWITCHOVER.reconnectMs });
});

Deno.test("a stopping primary does not wait for standbys that are stopping too", async () => {
  const result = await stopPrimary({ standbys: { ...DISCONNECTED, isStopping: true } });

  assertEquals(result, { proposal: undefined, waitedMs: 0 });
});

Deno.test("a stopping primary does not wait for standbys that are being cloned", async () => {
  const result = await stopPrimary({ standbys: { ...DISCONNECTED, state: "cloning", role: "none" } });

  assertEquals(result, { proposal: undefined, waitedMs: 0 });
});
