/**
 * Tests the preflight checks for replacing, stopping, tagging and removing a node.
 *
 * In `openState()`, node 1 is the primary, and nodes 2 and 3 are its standbys. In `sealingState()`, a failover has
 * begun. In `grantedState()`, node 2 has been promoted, but accepts no clients until a standby streams from it. An
 * epoch is one primary's term of office: node 1 has epoch 1, and node 2 epoch 2. `primaryReport()` is that of a
 * primary in epoch 1 that is `open`, that is, accepts clients, and from which a standby streams.
 *
 * Rule R34 in docs/internals/rules.md: an empty node takes a member's place only while a primary on another node
 * accepts clients.
 *
 * @module
 */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { addConfig, type ClusterState, type DatabaseNode, type MemberId, NO_TAGS } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import {
  alive,
  applyAccepted,
  failed,
  grantedState,
  member,
  membersById,
  openState,
  primaryReport,
  report,
  sealingState,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyIrreplaceable, wouldStopWrites } from "./preflight.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A request to replace a node with an empty one, which discards its data. */
interface Replacement {
  readonly name: string;
  readonly state: ClusterState;
  readonly node: MemberId;
  /** The primary's latest report; null if it does not respond. */
  readonly primary: AgentReport | null;
}

const JUST_PROMOTED = { epoch: 2, open: false };

const SAFE_REPLACEMENTS: readonly Replacement[] = [
  { name: "a standby of a working primary", state: openState(), node: 3, primary: primaryReport() },
  // Node 4 is not one of the database nodes.
  { name: "a witness, which has no data, during a failover", state: sealingState(), node: 4, primary: null },
  {
    name: "a standby that a new primary is waiting for",
    state: grantedState(),
    node: 3,
    primary: primaryReport({ ...JUST_PROMOTED, standbys: [] }),
  },
  {
    name: "a standby that a primary is waiting for after it has closed itself",
    state: openState(),
    node: 3,
    primary: primaryReport({ open: false, standbys: [] }),
  },
];

for (const { name, state, node, primary } of SAFE_REPLACEMENTS) {
  Deno.test(`an empty node may replace ${name}`, () => {
    const refusal = whyIrreplaceable(state, node, primary);

    assertEquals(refusal, null);
  });
}

// Only a working primary proves that the cluster has every commit without the node.
const MAY_NEED_DATA = "the cluster may need the data on node 3";

const REFUSED_REPLACEMENTS: readonly (Replacement & { readonly says: string })[] = [
  { name: "the primary", state: openState(), node: 1, primary: primaryReport(), says: "node 1 is the primary" },
  { name: "a standby of an unreachable primary", state: openState(), node: 3, primary: null, says: MAY_NEED_DATA },
  {
    name: "a standby of a primary that rejects connections",
    state: openState(),
    node: 3,
    primary: primaryReport({ open: false }),
    says: MAY_NEED_DATA,
  },
  {
    name: "a standby of a failing primary",
    state: openState(),
    node: 3,
    primary: primaryReport({}, failed("system_error")),
    says: MAY_NEED_DATA,
  },
  {
    name: "a standby if the primary's report is of another epoch",
    state: openState(),
    node: 3,
    primary: primaryReport({ epoch: 7 }),
    says: MAY_NEED_DATA,
  },
  {
    name: "a standby during a failover",
    state: sealingState(),
    node: 3,
    primary: primaryReport(),
    says: MAY_NEED_DATA,
  },
  {
    name: "a standby while a new primary is about to accept clients",
    state: grantedState(),
    node: 3,
    primary: primaryReport(JUST_PROMOTED),
    says: MAY_NEED_DATA,
  },
  {
    name: "a node that is being removed",
    state: applyAccepted(openState(), { type: "leave", id: 3 }),
    node: 3,
    primary: primaryReport(),
    says: "node 3 is being removed",
  },
];

for (const { name, state, node, primary, says } of REFUSED_REPLACEMENTS) {
  Deno.test(`an empty node may not replace ${name}`, async (t) => {
    const refusal = whyIrreplaceable(state, node, primary);

    assert(refusal !== null);
    assertStringIncludes(refusal, says);
    await assertWording(t, refusal);
  });
}

const STOP = { stopped: true } as const;
const REMOVE = { leaving: true };
const TAG_NOSYNC = { tags: { ...NO_TAGS, nosync: true } };

// Commits wait for one standby. In the default mode, quorum, the primary may go on alone if only two nodes count for
// commits: a stopped node still counts, but one that is tagged nosync does not. In mode strict it never goes on alone,
// and in mode off it never waits.
const THREE_NODES = openState();
const STRICT = openState({ mode: "strict" });
const PAIR = openState({ members: membersById(member(1), member(2)) });
/** Node 3 has been told to discard its data, and to clone the primary. */
const NODE_3_CLONES = applyAccepted(THREE_NODES, { type: "task", id: 3, kind: "reinit", inPlace: false, atMs: 0 });

/** A cluster that is to survive the loss of a zone. Nodes 1 and 2 are in one zone, and node 3 is in another. */
function zoned(mode: "quorum" | "strict"): ClusterState {
  const members = membersById(member(1, { zone: "a" }), member(2, { zone: "a" }), member(3, { zone: "b" }));
  // Only the first two settings matter.
  const cluster = {
    synchronousMode: mode,
    survive: "zone",
    maximumLagBytes: 0,
    failoverTimeoutMs: 5000,
    kvQuotaBytes: 0,
  } as const;
  return addConfig(openState({ members, mode }), {
    cluster,
    parameters: {},
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  });
}

interface Change {
  readonly name: string;
  readonly state: ClusterState;
  /** The nodes that are down already. */
  readonly down?: readonly MemberId[];
  readonly node: MemberId;
  readonly change: Partial<DatabaseNode>;
}

function stopsWrites({ state, down = [], node, change }: Change): boolean {
  const observations = new Map([[1, alive(primaryReport())], [2, alive(report(2))], [3, alive(report(3))]]);
  const downForMs = 5000;
  for (const id of down) observations.set(id, unheard("gone", downForMs, report(id)));
  return wouldStopWrites(state, observations, node, change);
}

const HARMLESS_CHANGES: readonly Change[] = [
  { name: "stopping one of two standbys", state: THREE_NODES, node: 2, change: STOP },
  {
    name: "stopping a primary with two standbys, which switches over first,",
    state: THREE_NODES,
    node: 1,
    change: STOP,
  },
  { name: "stopping a standby that is down", state: THREE_NODES, down: [3], node: 3, change: STOP },
  {
    name: "stopping a standby when commits are blocked already",
    state: THREE_NODES,
    down: [2, 3],
    node: 2,
    change: STOP,
  },
  {
    name: "stopping the last live standby in mode off",
    state: openState({ mode: "off" }),
    down: [3],
    node: 2,
    change: STOP,
  },
  { name: "stopping the standby of a pair", state: PAIR, node: 2, change: STOP },
  { name: "stopping the other zone's only node", state: zoned("quorum"), node: 3, change: STOP },
  { name: "tagging the last live standby nosync", state: THREE_NODES, down: [3], node: 2, change: TAG_NOSYNC },
  { name: "removing a standby that is down in mode strict", state: STRICT, down: [3], node: 3, change: REMOVE },
];

for (const change of HARMLESS_CHANGES) {
  Deno.test(`${change.name} does not stop writes`, () => {
    assertEquals(stopsWrites(change), false);
  });
}

const BLOCKING_CHANGES: readonly Change[] = [
  { name: "stopping the last live standby of three nodes", state: THREE_NODES, down: [3], node: 2, change: STOP },
  { name: "stopping a primary that has only one live standby", state: THREE_NODES, down: [3], node: 1, change: STOP },
  { name: "stopping a standby while the other is about to be cloned", state: NODE_3_CLONES, node: 2, change: STOP },
  {
    name: "stopping the standby of a pair whose automation is paused",
    state: { ...PAIR, paused: true },
    node: 2,
    change: STOP,
  },
  { name: "stopping the standby of a pair in mode strict", state: { ...PAIR, mode: "strict" }, node: 2, change: STOP },
  { name: "stopping the other zone's only node in mode strict", state: zoned("strict"), node: 3, change: STOP },
  {
    name: "tagging the last live standby nosync in mode strict",
    state: STRICT,
    down: [3],
    node: 2,
    change: TAG_NOSYNC,
  },
  { name: "removing the last live standby in mode strict", state: STRICT, down: [3], node: 2, change: REMOVE },
];

for (const change of BLOCKING_CHANGES) {
  Deno.test(`${change.name} stops writes`, () => {
    assertEquals(stopsWrites(change), true);
  });
}
