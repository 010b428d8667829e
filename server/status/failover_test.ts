/**
 * Tests the explanation of why each node can or cannot become the primary.
 *
 * In `openState()`, node 1 is the primary, and nodes 2 and 3 are its standbys. In `sealingState()`, a failover has
 * begun: each node must seal, that is, stop receiving WAL and report its final position. `alive(report)` is a node
 * whose pgraft process responds with that report, and `report(id)` is that of a streaming standby.
 * `unheard(how, ms)` is a node whose process has been "gone" (refusing connections) or "silent" for that long.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import type { ClusterState, DatabaseNode } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { member, membersById, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  report,
  sealedReport,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { Explanation } from "../ha/policy_messages.ts";
import { explainMembers } from "./failover.ts";

const HEALTHY = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)) };
const FAILOVER_TIMEOUT_MS = 5000;
/** An incarnation identifies a data directory. Node 3 reports that it has number 30. */
const OTHER_INCARNATION = 31;

/** The code of each node's explanation, by the node's ID. */
function codesOf(state: ClusterState, seen: Readonly<Record<number, Observation>>): Record<number, string> {
  return Object.fromEntries(explainMembers(state, policyInput(seen)).map(({ member, code }) => [member, code]));
}

function stateWithNode3(patch: Parameters<typeof member>[1]): ClusterState {
  return openState({ members: membersById(member(1), member(2), member(3, patch)) });
}

Deno.test("explainMembers() gives the roles in a healthy cluster", () => {
  const codes = codesOf(openState(), HEALTHY);

  assertEquals(codes, { 1: "primary", 2: "standby", 3: "standby" });
});

Deno.test("explainMembers() calls standbys unreachable if nothing was heard from them", () => {
  const codes = codesOf(openState(), {});

  // The replicated state names the primary, whether or not it has been heard from.
  assertEquals(codes, { 1: "primary", 2: "node_unreachable", 3: "node_unreachable" });
});

Deno.test("explainMembers() still names the primary just after its pgraft process has exited", () => {
  const exitedMsAgo = 5;

  const codes = codesOf(openState(), { ...HEALTHY, 1: unheard("gone", exitedMsAgo) });

  assertEquals(codes[1], "primary");
});

Deno.test("explainMembers() rules out a node that responds without a report", () => {
  const codes = codesOf(openState(), { ...HEALTHY, 2: alive(null) });

  assertEquals(codes[2], "no_report");
});

Deno.test("explainMembers() rules out a node that has no WAL position", () => {
  const codes = codesOf(openState(), { ...HEALTHY, 3: alive(report(3, { position: null })) });

  assertEquals(codes[3], "no_data");
});

Deno.test("explainMembers() rules out a node that is tagged nofailover", () => {
  const codes = codesOf(stateWithNode3({ tags: { nofailover: true } }), HEALTHY);

  assertEquals(codes, { 1: "primary", 2: "standby", 3: "nofailover" });
});

Deno.test("explainMembers() rules out a node whose data directory is not the registered one", () => {
  const codes = codesOf(stateWithNode3({ incarnation: OTHER_INCARNATION }), HEALTHY);

  assertEquals(codes[3], "not_registered");
});

Deno.test("during a failover, the candidate is the sealed node with the most WAL", () => {
  const sealedAt = (id: number, { lsn }: { lsn: number }): Observation => alive(sealedReport(id, lsn));
  const notSealed = alive(report(1));

  const codes = codesOf(sealingState(), { 1: notSealed, 2: sealedAt(2, { lsn: 90 }), 3: sealedAt(3, { lsn: 100 }) });

  assertEquals(codes, { 1: "no_final_wal_position", 2: "behind", 3: "candidate" });
});

/** A position in the WAL, and how an explanation shows it. An epoch counts the changes of primary. */
const POSITION = { epoch: 1, lsn: 0x3000100 };
const SHOWN_POSITION = "LSN 0/3000100 (primary change 1)";

function textOf(id: number, explanations: readonly Explanation[]): string {
  return explanations.find(({ member }) => member === id)?.text ?? "";
}

/** Reasons for which a node cannot be promoted. */
const EXCLUSIONS: Record<string, Partial<DatabaseNode>> = {
  "is a read replica": { isReplica: true },
  "is in another site": { isRemote: true },
  "is in maintenance": { maintenance: true },
  "was stopped": { stopped: true },
  "is being removed": { leaving: true },
  "is tagged nofailover": { tags: { ...member(3).tags, nofailover: true } },
  "has an unregistered data directory": { incarnation: OTHER_INCARNATION },
};

for (const [name, exclusion] of Object.entries(EXCLUSIONS)) {
  Deno.test(`a node that ${name} still shows its WAL position`, () => {
    const input = policyInput({ 3: alive(report(3, { position: POSITION })) });

    const explanations = explainMembers(stateWithNode3(exclusion), input);

    assertStringIncludes(textOf(3, explanations), SHOWN_POSITION);
  });
}

Deno.test("the primary shows its WAL position", () => {
  const input = policyInput({ 1: alive({ ...primaryReport(), position: POSITION }) });

  const explanations = explainMembers(openState(), input);

  assertStringIncludes(textOf(1, explanations), SHOWN_POSITION);
});

Deno.test("during a failover, a node that has not sealed shows its WAL position", () => {
  const input = policyInput({ 2: alive(report(2, { position: POSITION })) });

  const explanations = explainMembers(sealingState(), input);

  assertStringIncludes(textOf(2, explanations), SHOWN_POSITION);
});

Deno.test("the WAL position of a node that is down is marked as its last reported one", () => {
  const down = { ...unheard("gone", FAILOVER_TIMEOUT_MS), report: report(3, { position: POSITION }) };

  const explanations = explainMembers(openState(), policyInput({ 3: down }));

  assertStringIncludes(textOf(3, explanations), `last reported WAL position was ${SHOWN_POSITION}`);
});

Deno.test("a node that has restarted without a quorum shows its own WAL position before its first report", () => {
  const starting: Observation = { ...unheard("silent", FAILOVER_TIMEOUT_MS), report: null, isStarting: true };
  const localNode = { id: 3, position: POSITION };

  const explanations = explainMembers(openState(), policyInput({ 3: starting }), localNode);

  assertEquals(explanations.find(({ member }) => member === 3)?.code, "no_report");
  assertStringIncludes(textOf(3, explanations), SHOWN_POSITION);
});
