// Tests which member the Raft leader appoints to create the database, or to adopt an existing one.
//
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s.

import { assertEquals } from "@std/assert";
import { member, membersById } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, EMPTY_STATE } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** Three registered members without a database. An `attempt` above 0 means that `bootstrapNode` was appointed. */
function state(attempt = 0, bootstrapNode = 1): ClusterState {
  const fresh = { incarnation: null, counted: false };
  return {
    ...EMPTY_STATE,
    members: membersById(member(1, fresh), member(2, fresh), member(3, fresh)),
    phase: attempt === 0 ? { kind: "unformed" } : { kind: "bootstrapping", bootstrapNode, attempt },
  };
}

/** A reporting node with an empty data directory. */
function emptyNode(id: number, patch: Partial<AgentReport> = {}): Observation {
  return alive(
    report(id, {
      pledge: 0,
      incarnation: null,
      state: "stopped",
      role: "none",
      position: null,
      following: null,
      ...patch,
    }),
  );
}

/** The appointed node and the number of the previous attempt, or null if no node is appointed. */
function appointed(
  seen: Readonly<Record<number, Observation>>,
  current = state(),
  phaseMs = 10_000,
): readonly [number, number] | null {
  const { command } = decide(current, policyInput(seen, { phaseMs }));
  return command?.type === "appoint" ? [command.bootstrapNode, command.after] : null;
}

Deno.test("the member with the lowest ID and an empty data directory is appointed (R34)", () => {
  assertEquals(appointed({}), null);
  assertEquals(appointed({ 2: emptyNode(2), 1: emptyNode(1), 3: emptyNode(3) }), [1, 0]);

  const others = [
    unheard("gone", 5),
    alive(null),
    emptyNode(1, { state: "failed" }),
    emptyNode(1, { state: "starting" }),
  ];
  for (const other of others) {
    assertEquals(appointed({ 1: other, 2: emptyNode(2), 3: emptyNode(3) }), [2, 0]);
  }
});

Deno.test("the leader waits a while for all members to report, witnesses too (R34)", () => {
  assertEquals(appointed({ 2: emptyNode(2) }, state(), 499), null);
  assertEquals(appointed({ 2: emptyNode(2) }, state(), 500), [2, 0]);

  const all = { 1: emptyNode(1), 2: emptyNode(2), 3: alive(null) };
  assertEquals(appointed(all, state(), 0), [1, 0]);
});

Deno.test("with two sites, a member of the main site is preferred until failover_timeout has passed (R34)", () => {
  const sites = { ...state(), members: membersById(member(1, { site: "west" }), member(2), member(3)) };
  assertEquals(appointed({ 1: emptyNode(1), 2: emptyNode(2), 3: emptyNode(3) }, sites), [2, 0]);
  assertEquals(appointed({ 1: emptyNode(1) }, sites, 4999), null);
  assertEquals(appointed({ 1: emptyNode(1) }, sites, 5000), [1, 0]);
});

Deno.test("a failed or unreachable bootstrap node is replaced, and a working one is not (R34)", () => {
  const rest = { 2: emptyNode(2), 3: emptyNode(3) };
  const current = state(4);
  const busy = emptyNode(1, { state: "starting" });

  assertEquals(appointed({ ...rest, 1: busy }, current), null);
  assertEquals(appointed({ ...rest, 1: unheard("silent", 4999) }, current), null);
  assertEquals(appointed({ ...rest, 1: unheard("silent", 5000) }, current), [2, 4]);
  assertEquals(appointed({ ...rest, 1: unheard("gone", 5) }, current), [2, 4]);

  const failed = emptyNode(1, { state: "failed" });
  assertEquals(appointed({ ...rest, 1: failed }, current), [2, 4]);
  assertEquals(appointed({ 1: failed }, current), null);
  assertEquals(appointed(rest, current, 4999), null);
  assertEquals(appointed(rest, current, 5000), [2, 4]);
});

Deno.test("a bootstrap node whose attempt failed is appointed again if no other member is left (R34)", () => {
  const initialized = emptyNode(1, { incarnation: 10 });
  const current = state(2, 2);

  assertEquals(appointed({ 1: initialized, 2: unheard("gone", 5) }, current), [1, 2]);
});

/** The reports of three nodes, of which those in `having` have a database to adopt. */
function adopting(...having: number[]): Record<number, Observation> {
  const all = [1, 2, 3].map((id) => [id, emptyNode(id, having.includes(id) ? { adopts: true } : {})]);
  return Object.fromEntries(all);
}

/** The appointed node if the leader is configured to adopt a database. */
function adopter(seen: Readonly<Record<number, Observation>>, current = state(), phaseMs = 10_000): number | null {
  const input = policyInput(seen, { phaseMs });
  const settings = { ...input.settings, adopts: true };
  const { command } = decide(current, { ...input, settings });
  return command?.type === "appoint" ? command.bootstrapNode : null;
}

Deno.test("the member whose database is adopted is the bootstrap node, and nobody creates another (R34)", () => {
  assertEquals(adopter(adopting(2)), 2);
  assertEquals(adopter(adopting()), null);
  // This also holds if the leader itself is not configured to adopt.
  assertEquals(appointed(adopting(3)), [3, 0]);

  const failed = { 2: emptyNode(2, { adopts: true, state: "failed" }) };
  assertEquals(adopter({ ...adopting(), ...failed }), null);
});

Deno.test("no database is adopted if two members have one, and the leader waits for missing reports (R34)", () => {
  assertEquals(adopter(adopting(1, 3)), null);

  const failed = { 3: emptyNode(3, { adopts: true, state: "failed" }) };
  assertEquals(adopter({ ...adopting(1), ...failed }), null);

  const silent = { ...adopting(1), 3: unheard("silent", 2000) };
  const withoutReport = { ...adopting(1), 3: alive(null) };

  for (const seen of [silent, withoutReport]) {
    assertEquals(adopter(seen, state(), 4999), null);
    assertEquals(adopter(seen, state(), 5000), 1);
  }
});

Deno.test("a member whose database is being adopted is never replaced (R34)", () => {
  const current = state(1, 2);
  const rest = { 1: emptyNode(1), 3: emptyNode(3) };

  for (const seen of [unheard("gone", 9999), emptyNode(2, { state: "failed" })]) {
    assertEquals(adopter({ ...rest, 2: seen }, current), null);
  }
});
