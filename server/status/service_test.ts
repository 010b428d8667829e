// Tests the verdict on whether a cluster is writable, and how many more nodes may fail (`spare_nodes`).
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. `copy(id)`
// identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule.
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { type ClusterState, EMPTY_STATE } from "../../pg/cluster/mod.ts";
import { decide } from "../../pg/policy/decide.ts";
import {
  type AgentReport,
  findPrimaryLinkFault,
  type GroupView,
  type Observation,
  remedyFor,
  reportOf,
  type StandbyView,
  whyUnconfirmed,
} from "../../pg/policy/mod.ts";
import {
  copy,
  grantedState,
  member,
  membersById,
  openState,
  rule,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  primaryServer,
  primaryTestView,
  report,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { availabilityHint } from "../health/rules/availability_hint.ts";
import type { ServiceJson } from "./schemas.ts";
import { describeService, whyNotRestart } from "./service.ts";

const assertWording = wordingOf(import.meta.url);

/** A group of nodes 1 to `size`, of which the missing ones are not reached. */
function group(size: number, missing: readonly number[] = []): GroupView {
  const ids = Array.from({ length: size }, (_, at) => at + 1);
  const voters = ids.map((id) => ({ id, isReached: !missing.includes(id) }));
  const hasLeader = missing.length < size / 2;
  return { hasLeader, voters, localId: 1 };
}

function streaming(...ids: readonly number[]): StandbyView[] {
  return ids.map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
}

const HEALTHY = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)) };

function serviceOf(
  state: ClusterState,
  seen: Readonly<Record<number, Observation>> = HEALTHY,
  view: GroupView = group(3),
): ServiceJson & { readonly hint: string | null } {
  const evidence = {
    state,
    observations: policyInput(seen).observations,
    group: view,
    nameOf: (id: number) => `node ${id}`,
  };
  return { ...describeService(evidence), hint: availabilityHint(evidence) };
}

/** The verdict on a cluster of five in which only the primary and these standbys are up. */
function fiveNodes(...aliveIds: readonly number[]): ServiceJson {
  const ids = [1, 2, 3, 4, 5];
  const state = openState({ members: membersById(...ids.map((id) => member(id))), rules: [rule([2, 3, 4, 5], 2)] });
  const seen = {
    1: alive(primaryReport({ standbys: streaming(...aliveIds) })),
    ...Object.fromEntries(aliveIds.map((id) => [id, alive(report(id))])),
  };
  const missing = ids.filter((id) => id !== 1 && !aliveIds.includes(id));
  return serviceOf(state, seen, group(5, missing));
}

Deno.test("a healthy cluster is writable, and reports how many nodes may fail", async (t) => {
  const service = serviceOf(openState());
  assertEquals([service.code, service.spare_nodes], ["writable", 1]);
  await assertWording(t, service.text);
  assertEquals(fiveNodes(2, 3, 4, 5).spare_nodes, 2);
  assertEquals(fiveNodes(2, 3, 4).spare_nodes, 1);
  assertEquals(fiveNodes(2, 3).spare_nodes, 0);
});

Deno.test("a lost quorum is reported with the missing nodes", async (t) => {
  const service = serviceOf(openState(), HEALTHY, group(3, [2, 3]));
  assertEquals([service.code, service.writable], ["no_quorum", false]);
  await assertWording(t, service.text);
});

Deno.test("during an election the state is unknown, and no quorum is missing", async (t) => {
  const view = { ...group(3, [1]), hasLeader: false };
  const service = serviceOf(openState(), HEALTHY, view);

  assertEquals(service.code, "no_leader");
  await assertWording(t, service.text);
});

Deno.test("without an open primary nothing is called writable", () => {
  const closed = { 1: alive(primaryReport({ open: false })) };
  const cases: readonly [ServiceJson, string][] = [
    [serviceOf(EMPTY_STATE), "no_database"],
    [serviceOf(sealingState()), "no_primary"],
    [serviceOf(grantedState()), "no_primary"],
    [serviceOf(openState(), closed), "no_primary"],
    [serviceOf(openState(), { 1: unheard("gone", 50) }), "primary_unresponsive"],
    [
      serviceOf(openState(), { ...HEALTHY, 1: alive(primaryReport(), { sinceCommitMs: 3000 }) }),
      "primary_unresponsive",
    ],
    [serviceOf(openState(), { 1: alive(report(1)) }), "primary_unresponsive"],
  ];

  for (const [{ code, writable }, expected] of cases) {
    assertEquals([code, writable], [expected, false]);
  }
});

Deno.test("commits that no standby can confirm are said to wait", () => {
  const seen = { 1: alive(primaryReport({ standbys: [] })) };
  const service = serviceOf(openState(), seen);

  assertEquals([service.code, service.writable], ["commits_blocked", false]);
});

Deno.test("a survivor that commits alone is writable and unprotected", async (t) => {
  const state = openState({ rules: [rule([], 0)] });
  const seen = { 1: alive(primaryReport({ standbys: [] })) };
  const service = serviceOf(state, seen, group(3, [2]));

  assertEquals([service.code, service.writable], ["not_fault_tolerant", true]);
  await assertWording(t, service.text);
});

Deno.test("two database nodes and a witness survive the loss of a standby in quorum mode, but not in strict mode", () => {
  const members = membersById(member(1), member(2));
  const rules = [rule([2], 1)];
  const seen = { 1: alive(primaryReport({ standbys: streaming(2) })), 2: HEALTHY[2] };
  const spare = (mode: "quorum" | "strict"): number => serviceOf(openState({ members, rules, mode }), seen).spare_nodes;

  assertEquals([spare("quorum"), spare("strict")], [1, 0]);
});

Deno.test("a primary where no client can log in is not writable, and no failure", () => {
  const loginsRefused = `the rule "office" is wrong`;
  const refusing = alive(primaryReport({}, { loginsRefused }));
  const service = serviceOf(openState(), { ...HEALTHY, 1: refusing });

  assertEquals([service.code, service.writable], ["logins_refused", false]);
  assertStringIncludes(service.text, loginsRefused);
  assertStringIncludes(service.hint ?? "", "ctl config set");

  const { command } = decide(openState(), policyInput({ ...HEALTHY, 1: refusing }));
  assertEquals(command, decide(openState(), policyInput(HEALTHY)).command);
});

Deno.test("a standby that claims to stream is flagged if the primary gets no confirmations from it", () => {
  const standby = (id: number, upstream: number, silentMs = 5000): Observation =>
    alive(
      report(id, { following: { epoch: 1, upstream, streaming: true, silentMs, refused: false, unreachedMs: 0 } }),
    );
  const seen = (ms: number, upstream: number): Record<number, Observation> => ({
    1: alive(primaryReport({ standbys: [], absent: [{ id: 2, ms }, { id: 3, ms }] })),
    2: standby(2, 1),
    3: standby(3, upstream),
  });
  const cases = [
    ["its WAL receiver is frozen", seen(5000, 1), true],
    ["it has just connected", seen(100, 1), false],
    ["it streams from another standby", seen(5000, 2), false],
    [
      "it gets nothing of what that standby has",
      { ...seen(5000, 2), 2: alive(report(2, { position: { epoch: 1, lsn: 200 } })) },
      true,
    ],
    ["the primary's report is old", { ...seen(5000, 1), 1: unheard("gone", 50) }, false],
  ] as const;

  for (const [name, all, expected] of cases) {
    assertEquals(whyUnconfirmed(policyInput(all).observations, 3) !== null, expected, name);
  }

  assertEquals(whyUnconfirmed(policyInput({ ...seen(5000, 1), 3: standby(3, 1, 20) }).observations, 3), "catches_up");
});

Deno.test("a cluster is not fault tolerant while no standby may be promoted", async (t) => {
  const members = membersById(
    member(1),
    { ...member(2), maintenance: true },
    { ...member(3), tags: { ...member(3).tags, nofailover: true } },
  );
  const { spare_nodes: spareNodes, hint } = serviceOf(openState({ members }));

  assertEquals(spareNodes, 0);
  await assertWording(t, hint);
});

Deno.test("three database nodes of which one is being cloned survive no further loss", () => {
  const seen = { 1: alive(primaryReport({ standbys: streaming(2) })), 2: HEALTHY[2] };
  assertEquals(serviceOf(openState({ rules: [rule([2], 1)] }), seen).spare_nodes, 0);
});

Deno.test("survival is unknown while a connection between the standbys is missing or old", () => {
  const cases = [
    ["it is recent", alive(report(3, { connectedMs: { 2: 4000 } })), "writable"],
    ["there is none", alive(report(3, { connectedMs: {} })), "fault_tolerance_unknown"],
    ["it is old", alive(report(3, { connectedMs: { 2: 5000 } })), "fault_tolerance_unknown"],
    [
      "its report has aged",
      alive(report(3, { connectedMs: { 2: 4000 } }), { silentMs: 900 }),
      "fault_tolerance_unknown",
    ],
    ["it keeps failing", alive(report(3, { connectedMs: {}, unreachable: [2] })), "not_fault_tolerant"],
  ] as const;

  for (const [name, third, expected] of cases) {
    const { code, spare_nodes: spareNodes } = serviceOf(openState(), { ...HEALTHY, 3: third });
    assertEquals([code, spareNodes], [expected, expected === "writable" ? 1 : 0], name);
  }
});

Deno.test("a standby that may not win does not hinder one that may, and can take WAL from it", () => {
  const members = membersById(member(1), member(2), { ...member(3), maintenance: true });
  assertEquals(serviceOf(openState({ members })).spare_nodes, 1);

  const lacksSource = { ...HEALTHY, 2: alive(report(2, { connectedMs: {} })) };
  assertEquals(serviceOf(openState({ members }), lacksSource).code, "fault_tolerance_unknown");
});

Deno.test("a second site does not lessen what the first survives", () => {
  const members = membersById(member(1), member(2), member(3), member(4, { site: "far", isRemote: true }));
  const near = (id: number, other: number): Observation => alive(report(id, { connectedMs: { [other]: 0 } }));
  const seen = { ...HEALTHY, 2: near(2, 3), 3: near(3, 2), 4: alive(report(4, { connectedMs: {} })) };

  assertEquals(serviceOf(openState({ members }), seen).spare_nodes, 1);
});

Deno.test("a report of an earlier epoch is no evidence that clients can write", () => {
  assertEquals(
    serviceOf(openState(), { ...HEALTHY, 1: alive(primaryReport({ epoch: 0 })) }).code,
    "primary_unresponsive",
  );
});

Deno.test("a loss is not survived if the primary that is left does not reach the witness", async (t) => {
  const state = openState({ members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const primary = (unreachedNodes: number[]): Observation =>
    alive(primaryReport({ standbys: streaming(2) }, { unreachedNodes }));
  const cases = [
    ["node 2", { 1: primary([]), 2: alive(report(2, { unreachedNodes: [3] })) }],
    ["node 1", { 1: primary([3]), 2: HEALTHY[2] }],
  ] as const;
  const hints: Record<string, string | null> = {};

  for (const [name, seen] of cases) {
    const { code, spare_nodes: spareNodes, hint } = serviceOf(state, seen);
    assertEquals([code, spareNodes], ["not_fault_tolerant", 0], name);

    hints[name] = hint;
  }

  await assertWording(t, hints);
});

Deno.test("a voter that can't write its Raft log is not counted on for a majority", async (t) => {
  const voters = group(3).voters.map((voter) => ({ ...voter, isDiskFull: voter.id === 3 }));
  const view = { ...group(3), voters };
  const { code, spare_nodes: spareNodes, hint } = serviceOf(openState(), HEALTHY, view);

  assertEquals([code, spareNodes], ["not_fault_tolerant", 0]);
  await assertWording(t, hint);

  const { observations } = policyInput(HEALTHY);
  const mayRestart = (id: number): boolean =>
    whyNotRestart({ state: openState(), observations, group: view, nameOf: String }, id) === null;

  assertEquals([2, 3].map(mayRestart), [false, true]);
});

Deno.test("an expired certificate withdraws the claim of fault tolerance, and blocks a restart", async (t) => {
  const { observations } = policyInput(HEALTHY);
  const evidence = { state: openState(), observations, group: group(3), nameOf: String, expiredMember: 2 };
  const { spare_nodes: spareNodes, text } = describeService(evidence);

  assertEquals(spareNodes, 0);

  const restartRefusal = whyNotRestart(evidence, 3);
  assert(restartRefusal !== null);
  await assertWording(t, { text, restartRefusal });
});

Deno.test("a cloning node adds fault tolerance only as a voter for two database nodes in quorum mode (R6)", () => {
  const seen = {
    1: alive(primaryReport({ standbys: streaming(2) })),
    2: alive(report(2)),
    3: alive(report(3, { state: "cloning" })),
  };
  const spareNodes = (counted: boolean, mode: ClusterState["mode"]): ServiceJson["spare_nodes"] => {
    const members = membersById(member(1), member(2), { ...member(3), counted });
    return serviceOf(openState({ members, mode, rules: [rule([2], 1)] }), seen).spare_nodes;
  };

  assertEquals(spareNodes(false, "quorum"), 1);
  assertEquals(spareNodes(false, "strict"), 0);
  assertEquals(spareNodes(true, "quorum"), 0);
});

Deno.test("failing new connections to the primary are reported on every node, and as an outage on those affected", async (t) => {
  const seen = { ...HEALTHY, 2: alive(report(2, { unreachablePrimary: 1 })) };
  const services = [1, 2, 3].map((localId) => serviceOf(openState(), seen, { ...group(3), localId }));

  assertEquals(services.map(({ code }) => code), Array(3).fill("connections_failing"));
  assertEquals(services.map(({ writable }) => writable), [true, false, true]);
  await assertWording(t, services.map(({ text }) => text));
});

Deno.test("failed pings are not reported for an earlier primary, or while failure detection is running", () => {
  const blocked = (epoch: number): Record<number, Observation> => ({
    2: alive(report(2, { unreachablePrimary: epoch })),
    3: alive(report(3, { unreachablePrimary: epoch })),
  });
  const cases = [
    ["the pings fail", { ...HEALTHY, ...blocked(1) }, [2, 3]],
    ["they failed in another epoch", { ...HEALTHY, ...blocked(0) }, undefined],
    ["the postmaster hangs", { 1: alive(primaryReport({ isStalled: true })), ...blocked(1) }, undefined],
    ["the streams are cut too", { 1: alive(primaryReport({ standbys: [] })), ...blocked(1) }, undefined],
    ["the machine is lost", { 1: unheard("silent", 3000), ...blocked(1) }, undefined],
  ] as const;

  for (const [name, seen, expected] of cases) {
    assertEquals<unknown>(findPrimaryLinkFault(openState(), policyInput(seen).observations)?.from, expected, name);
  }
});

Deno.test("the checks of the primary from outside neither cause nor prevent a failover (R51)", () => {
  const checks = { unreachablePrimary: 1 };
  const stream = { epoch: 1, upstream: 1, streaming: false, silentMs: 6000, refused: false, unreachedMs: 6000 };
  const commandOf = (primary: Observation, patch: Partial<AgentReport>): string | undefined => {
    const seen = { 1: primary, 2: alive(report(2, patch)), 3: alive(report(3, patch)) };
    return decide(openState(), policyInput(seen)).command?.type;
  };

  assertEquals(commandOf(HEALTHY[1], checks), undefined);
  // The default report has a recent successful ping of the primary.
  assertEquals(commandOf(unheard("silent", 6000), { following: stream }), "attempt");
});

Deno.test("a primary whose disk is full is not writable, although its test commits succeed", () => {
  const serviceAt = (freeBytes: number): ServiceJson => {
    const view = primaryTestView({ server: primaryServer({ standbys: streaming(2, 3) }) });
    const primary = reportOf(openState(), { ...view, health: { ...view.health, freeBytes } });
    return serviceOf(openState(), { ...HEALTHY, 1: alive({ ...primary, boot: "b", sequence: 1 }) });
  };

  assertEquals([serviceAt(0).code, serviceAt(0).writable], ["disk_full", false]);
  assertEquals(serviceAt(2 ** 21).writable, true);
});

Deno.test("moving the primary is advised only if the fault may be its own, and a standby is reachable", () => {
  const failing = (connectedMs: Record<number, number>, unreachable: number[] = []): Partial<AgentReport> => (
    { unreachablePrimary: 1, connectedMs, unreachable }
  );
  const cases = [
    ["no standby connects", failing({ 3: 0 }), failing({ 2: 0 }), "move_primary"],
    ["one standby is shut out", failing({ 3: 0 }), {}, "move_primary"],
    ["one standby reaches nobody", failing({}), {}, "fix_other_nodes"],
    ["every host drops new connections", failing({}, [3]), failing({}, [2]), "no_successor"],
  ] as const;

  for (const [name, second, third, expected] of cases) {
    const primary = alive(primaryReport({}, { connectedMs: {} }));
    const { observations } = policyInput({ 1: primary, 2: alive(report(2, second)), 3: alive(report(3, third)) });
    const fault = findPrimaryLinkFault(openState(), observations);

    assertEquals(fault && remedyFor(openState(), observations, fault), expected, name);
  }
});
