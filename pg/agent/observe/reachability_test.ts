// Tests how a node pings the PostgreSQL ports of the other nodes, and which of them it reports as unreachable. It does
// so once their pings have failed for 4 s. Node 1 is the primary.
//
// Each node sends the others a report. Its `connectedMs` has the age of the last successful ping of each node, by ID.
// `report(id)` is that of a streaming standby that reaches all nodes, and `primaryReport()` that of such a primary.

import { setImmediate } from "node:timers/promises";
import { assertEquals } from "@std/assert";
import { present, Scope, systemClock } from "../../../base/mod.ts";
import { member, membersById, openState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { primaryReport, report } from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { AgentReport, NetworkReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { Reachability } from "./reachability.ts";

interface Scenario {
  /** The node that pings. */
  readonly localId: number;
  readonly rounds: number;
  readonly roundMs?: number;
  /** The reports of the other nodes in a round. Rounds count from 1. */
  readonly others: (round: number) => readonly AgentReport[];
  readonly ping: (id: number, round: number, reachability: Reachability) => Promise<void>;
  /** How much longer the node waits because it is short of CPU time. */
  readonly extraMs?: number;
  readonly isFailingOver?: boolean;
}

function answerIf(answers: boolean | undefined): Promise<void> {
  return answers ? Promise.resolve() : Promise.reject(new Error("Timeout"));
}

type StandbyRound = { state: AgentReport["state"]; answers: boolean };

/** Two such rounds are 5 s apart, which is enough for a report. */
const BLOCKED: StandbyRound = { state: "streaming", answers: false };

/** The standbys that the primary reports after rounds of 5 s, in each of which node 2 behaves as given. */
async function unreachableAfter(
  node2: readonly StandbyRound[],
  { extraMs = 0, isFailingOver = false } = {},
): Promise<NetworkReport["unreachable"]> {
  const reports = await runPings({
    localId: 1,
    rounds: node2.length,
    roundMs: 5000,
    others: (round) => [report(2, { state: node2[round - 1]?.state ?? "stopped", connectedMs: {} })],
    ping: (_id, round) => answerIf(node2[round - 1]?.answers),
    extraMs,
    isFailingOver,
  });
  return present(reports.at(-1), "a report").unreachable;
}

Deno.test("a streaming standby whose port is blocked is reported", async () => {
  assertEquals(await unreachableAfter([BLOCKED, BLOCKED]), [2]);
});

Deno.test("a standby that has stopped is not reported", async () => {
  assertEquals(await unreachableAfter([BLOCKED, { state: "stopped", answers: false }]), undefined);
});

Deno.test("a blocked standby stays reported during a failover until it answers", async () => {
  // A standby is "sealed" once it has stopped streaming for a failover.
  const stillBlocked = [BLOCKED, BLOCKED, { state: "sealed", answers: false }] as const;
  const unblocked = [BLOCKED, BLOCKED, { state: "sealed", answers: true }] as const;

  assertEquals(await unreachableAfter(stillBlocked, { isFailingOver: true }), [2]);
  assertEquals(await unreachableAfter(unblocked, { isFailingOver: true }), undefined);
});

Deno.test("a node that is short of CPU time waits longer before it reports a standby", async () => {
  // It waits for 4 + 5 s. The pings have failed for 5 s in the second round, and for 10 s in the third.
  assertEquals(await unreachableAfter([BLOCKED, BLOCKED], { extraMs: 5000 }), undefined);
  assertEquals(await unreachableAfter([BLOCKED, BLOCKED, BLOCKED], { extraMs: 5000 }), [2]);
});

Deno.test("a successful ping is reported while the ping of another standby still hangs", async () => {
  let reportDuringPing: NetworkReport | undefined;

  await runPings({
    localId: 1,
    rounds: 1,
    others: () => [report(2), report(3)],
    async ping(id, _round, reachability): Promise<void> {
      // Node 2 answers at once. The report is taken after that, from within the ping of node 3.
      if (id === 2) return;
      await setImmediate();
      reportDuringPing = reachability.report();
    },
  });

  assertEquals(reportDuringPing, { connectedMs: { 2: 0 } });
});

/** The report of a node whose pings have reached only some nodes for 5 s. By default, the `others` reach everyone. */
async function reportOf(
  localId: number,
  { reaches, others }: { reaches: number[]; others: AgentReport[] },
): Promise<NetworkReport> {
  const reports = await runPings({
    localId,
    rounds: 3,
    roundMs: 2500,
    others: () => others,
    ping: (id) => answerIf(reaches.includes(id)),
  });
  return present(reports.at(-1), "a report");
}

/** An unreachable primary is identified by its epoch, the number of its term. */
const PRIMARY_EPOCH = 1;
const REACHES_NOBODY = { connectedMs: {}, unreachablePrimary: PRIMARY_EPOCH };

Deno.test("a standby reports an unreachable primary separately from unreachable standbys", async () => {
  const network = await reportOf(2, { reaches: [3], others: [primaryReport(), report(3)] });

  assertEquals(network.unreachablePrimary, PRIMARY_EPOCH);
  assertEquals(network.unreachable, undefined);
});

Deno.test("a standby does not report a primary that answers", async () => {
  const network = await reportOf(2, { reaches: [1, 3], others: [primaryReport(), report(3)] });

  assertEquals(network.unreachablePrimary, undefined);
});

Deno.test("a node that reaches nobody reports no standby that another node reaches", async () => {
  // The other nodes reach everyone, so the fault must be with this one.
  const ofPrimary = await reportOf(1, { reaches: [], others: [report(2), report(3)] });
  const ofStandby = await reportOf(2, { reaches: [], others: [primaryReport(), report(3)] });

  assertEquals(ofPrimary.unreachable, undefined);
  assertEquals(ofStandby.unreachable, undefined);
});

Deno.test("a primary that reaches one standby reports the other", async () => {
  const network = await reportOf(1, { reaches: [3], others: [report(2), report(3)] });

  assertEquals(network.unreachable, [2]);
});

Deno.test("all standbys are reported if no node reaches any other", async () => {
  const network = await reportOf(1, { reaches: [], others: [report(2, REACHES_NOBODY), report(3, REACHES_NOBODY)] });

  assertEquals(network.unreachable, [2, 3]);
});

Deno.test("an only standby is reported whether or not it reaches the primary", async () => {
  for (const standby of [report(2, { connectedMs: { 1: 0 } }), report(2, REACHES_NOBODY)]) {
    const network = await reportOf(1, { reaches: [], others: [standby] });

    assertEquals(network.unreachable, [2]);
  }
});

Deno.test("a standby is reported if the only node that could reach it is stopped", async () => {
  const stopped = report(3, { state: "stopped", connectedMs: {} });

  const network = await reportOf(1, { reaches: [], others: [report(2, REACHES_NOBODY), stopped] });

  assertEquals(network.unreachable, [2]);
});

Deno.test("a standby that loses all connections at once never reports another standby", async () => {
  // The primary is pinged only in every second round, so the loss may begin in a round with or without that ping.
  for (const firstFailingRound of [3, 4]) {
    const reports = await runPings({
      localId: 2,
      rounds: 9, // Of 2.5 s each, so the pings fail for far longer than 4 s.
      others: () => [primaryReport(), report(3)],
      ping: (_id, round) => answerIf(round < firstFailingRound),
    });

    assertEquals(reports.flatMap(({ unreachable }) => unreachable ?? []), []);
  }
});

/** Runs rounds of pings in a stubbed context, and returns the node's report after each. */
async function runPings(
  { localId, rounds, roundMs = 2500, others, ping, extraMs = 0, isFailingOver }: Scenario,
): Promise<NetworkReport[]> {
  const scope = new Scope();
  const reports: NetworkReport[] = [];
  const members = membersById(member(localId), ...others(1).map(({ id }) => member(id)));
  let round = 0;
  const context = {
    scope,
    clock: systemClock(),
    get nowMs(): number {
      return round * roundMs;
    },
    options: { id: localId },
    state: isFailingOver ? sealingState({ members }) : openState({ members }),
    pause(): void {
      if (round > 0) reports.push(reachability.report());
      round += 1;
      if (round > rounds) scope.abort();
    },
    ports: { reportOf: (wanted: number) => others(round).find(({ id }) => id === wanted) },
    machine: { ping: ({ id }: { id: number }) => ping(id, round, reachability) },
  };
  const reachability: Reachability = new Reachability(context as unknown as Context, { extraMs });
  await reachability.checkUntilStopped();
  return reports;
}
