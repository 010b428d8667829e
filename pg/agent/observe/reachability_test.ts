// Tests how a node pings the other nodes' PostgreSQL ports, and which it reports as unreachable. The fake context
// advances time by one round at each `pause()`.

import { setImmediate } from "node:timers/promises";
import { assertEquals } from "@std/assert";
import { Scope, systemClock } from "../../../base/mod.ts";
import { member, membersById, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { primaryReport, report } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { EMPTY_STATE } from "../../cluster/mod.ts";
import type { AgentReport, NetworkReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { Reachability } from "./reachability.ts";

/** Whether node 1 reports node 2 after some checks. Each is node 2's state, and whether its port answers. */
async function isReportedAfter(checks: readonly (readonly [string, boolean])[], extraMs = 0): Promise<boolean> {
  const scope = new Scope();
  let check = -1;
  const reachability = new Reachability({
    scope,
    clock: systemClock(),
    get nowMs(): number {
      return 5000 * check;
    },
    options: { id: 1 },
    state: { ...EMPTY_STATE, members: new Map([1, 2].map((id) => [id, { id }])) },
    pause: () => ++check === checks.length && scope.abort(),
    ports: { reportOf: () => ({ state: checks[check]?.[0] }) },
    machine: { ping: () => checks[check]?.[1] ? Promise.resolve() : Promise.reject(new Error("Refused")) },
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

Deno.test("a node that is short of CPU time waits longer before it reports a standby as unreachable", async () => {
  const late = ["streaming", false] as const;
  assertEquals(await isReportedAfter([late, late], 5000), false);
  assertEquals(await isReportedAfter([late, late, late], 5000), true);
});

Deno.test("a successful ping is reported while the ping of another standby still hangs", async () => {
  const scope = new Scope();
  let rounds = 0;
  let reportDuringPing = {};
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
        reportDuringPing = reachability.report();
      },
    },
  } as unknown as Context, { extraMs: 0 });
  await reachability.checkUntilStopped();

  assertEquals(reportDuringPing, { connectedMs: { 2: 0 } });
});

/**
 * The report of a node after three rounds of pings, in which only the nodes in `reached` respond. Node 1 is the
 * primary.
 */
async function reportOf(
  id: number,
  reached: readonly number[],
  others: readonly AgentReport[],
): Promise<NetworkReport> {
  const scope = new Scope();
  let rounds = 0;
  const reachability = new Reachability({
    scope,
    clock: systemClock(),
    get nowMs(): number {
      return 2500 * rounds;
    },
    options: { id },
    state: openState({ members: membersById(member(id), ...others.map((other) => member(other.id))) }),
    pause: () => ++rounds > 3 && scope.abort(),
    ports: { reportOf: (wanted: number) => others.find((other) => other.id === wanted) },
    machine: {
      ping: (target: { readonly id: number }) =>
        reached.includes(target.id) ? Promise.resolve() : Promise.reject(new Error("Timeout")),
    },
  } as unknown as Context, { extraMs: 0 });
  await reachability.checkUntilStopped();
  return reachability.report();
}

Deno.test("a standby reports failing pings of the primary separately from those of other standbys", async () => {
  const others = [primaryReport(), report(3)];
  const blocked = await reportOf(2, [3], others);

  assertEquals([blocked.unreachablePrimary, blocked.unreachable], [1, undefined]);
  assertEquals((await reportOf(2, [1, 3], others)).unreachablePrimary, undefined);
});

Deno.test("a node that reaches nobody blames no standby, unless no other node reaches them either", async () => {
  const isolated = { connectedMs: {}, unreachablePrimary: 1 };
  const stopped = { state: "stopped", connectedMs: {} } as const;
  // Each row has the reporting node, the nodes that it reaches, the others' reports, and the nodes that it blames.
  const cases = [
    ["the standbys reach each other", 1, [], [report(2), report(3)], undefined],
    ["a standby reaches nobody", 2, [], [primaryReport(), report(3)], undefined],
    ["the primary reaches one standby", 1, [3], [report(2), report(3)], [2]],
    ["every host drops new connections", 1, [], [report(2, isolated), report(3, isolated)], [2, 3]],
    ["the only standby reaches the primary", 1, [], [report(2, { connectedMs: { 1: 0 } })], [2]],
    ["either of two hosts may be at fault", 1, [], [report(2, isolated)], [2]],
    ["the third node is stopped", 1, [], [report(2, isolated), report(3, stopped)], [2]],
  ] as const;

  for (const [name, id, reached, others, expected] of cases) {
    assertEquals((await reportOf(id, reached, others)).unreachable, expected, name);
  }
});

for (const cutRound of [3, 4]) {
  Deno.test(`a standby that reaches nobody from round ${cutRound} on never blames another standby`, async () => {
    const scope = new Scope();
    const others = [primaryReport(), report(3)];
    const blamed: number[] = [];
    let round = 0;
    const reachability: Reachability = new Reachability({
      scope,
      clock: systemClock(),
      get nowMs(): number {
        return 2500 * round;
      },
      options: { id: 2 },
      state: openState({ members: membersById(member(1), member(2), member(3)) }),
      pause(): void {
        blamed.push(...reachability.report().unreachable ?? []);
        if (++round > 9) scope.abort();
      },
      ports: { reportOf: (id: number) => others.find((other) => other.id === id) },
      machine: { ping: () => round < cutRound ? Promise.resolve() : Promise.reject(new Error("Timeout")) },
    } as unknown as Context, { extraMs: 0 });

    await reachability.checkUntilStopped();

    assertEquals(blamed, []);
  });
}
