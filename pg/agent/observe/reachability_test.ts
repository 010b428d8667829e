import { setImmediate } from "node:timers/promises";
import { assertEquals } from "@std/assert";
import { Scope, systemClock } from "../../../base/mod.ts";
import { EMPTY_STATE } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { Reachability } from "./reachability.ts";

/** Whether node 1 reports node 2 after some checks. Each is node 2's state, and whether its port answers. */
async function isReportedAfter(checks: readonly (readonly [string, boolean])[], extraMs = 0): Promise<boolean> {
  const scope = new Scope();
  let at = -1;
  const reachability = new Reachability({
    scope,
    clock: systemClock(),
    get nowMs(): number {
      return 5000 * at;
    },
    options: { id: 1 },
    state: { ...EMPTY_STATE, members: new Map([1, 2].map((id) => [id, { id }])) },
    pause: () => ++at === checks.length && scope.abort(),
    ports: { reportOf: () => ({ state: checks[at]?.[0] }) },
    machine: { ping: () => checks[at]?.[1] ? Promise.resolve() : Promise.reject(new Error("Refused")) },
  } as unknown as Context, { extraMs });
  await reachability.checkUntilStopped();
  return reachability.report().unreachable !== undefined;
}

Deno.test("a blocked standby stays reported during a failover until it answers, and a stopped one is not", async () => {
  const blocked = ["streaming", false] as const;
  assertEquals(await isReportedAfter([blocked, ["stopped", false]]), false);
  assertEquals(await isReportedAfter([blocked, blocked]), true);
  assertEquals(await isReportedAfter([blocked, blocked, ["sealed", false]]), true);
  assertEquals(await isReportedAfter([blocked, blocked, ["sealed", true]]), false);
});

Deno.test("a node that is short of processor time waits that much longer before it blames a standby's port", async () => {
  const late = ["streaming", false] as const;
  assertEquals(await isReportedAfter([late, late], 5000), false);
  assertEquals(await isReportedAfter([late, late, late], 5000), true);
});

Deno.test("a connection is reported while the try of another standby still hangs", async () => {
  const scope = new Scope();
  let rounds = 0;
  let meanwhile = {};
  const reachability: Reachability = new Reachability({
    scope,
    clock: systemClock(),
    nowMs: 0,
    options: { id: 1 },
    state: { ...EMPTY_STATE, members: new Map([1, 2, 3].map((id) => [id, { id }])) },
    pause: () => ++rounds > 1 && scope.abort(),
    ports: { reportOf: () => ({ state: "streaming" }) },
    machine: {
      async ping({ id }: { readonly id: number }): Promise<void> {
        if (id === 2) return;
        await setImmediate();
        meanwhile = reachability.report();
      },
    },
  } as unknown as Context, { extraMs: 0 });
  await reachability.checkUntilStopped();
  assertEquals(meanwhile, { connectedMs: { 2: 0 } });
});
