// Tests the preflight checks for replacing, stopping, tagging and removing a node.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. The protocol's
// terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { addConfig, type ClusterState, type MemberId, NO_TAGS } from "../../pg/cluster/mod.ts";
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

const assertWording = wordingOf(import.meta.url);

const WINNER = { epoch: 2, open: false };

const REPLACEMENTS: readonly [
  name: string,
  state: ClusterState,
  id: MemberId,
  primary: AgentReport | null,
  isRefused: boolean,
][] = [
  ["a standby of an open primary", openState(), 3, primaryReport(), false],
  ["the primary, whatever it has reported", openState(), 1, primaryReport(), true],
  ["a standby of a silent primary", openState(), 3, null, true],
  ["a standby of a closed primary", openState(), 3, primaryReport({ open: false }), true],
  ["a standby of a failing primary", openState(), 3, primaryReport({}, failed("system_error")), true],
  ["a standby, by a report of another epoch", openState(), 3, primaryReport({ epoch: 7 }), true],
  ["a member during an attempt", sealingState(), 3, primaryReport(), true],
  ["a witness during an attempt", sealingState(), 4, null, false],
  ["a member while the winner is about to open", grantedState(), 3, primaryReport(WINNER), true],
  ["a member that the winner needs to open", grantedState(), 3, primaryReport({ ...WINNER, standbys: [] }), false],
  ["a member that leaves", applyAccepted(openState(), { type: "leave", id: 3 }), 3, primaryReport(), true],
];

for (const [name, state, id, latestReport, isRefused] of REPLACEMENTS) {
  Deno.test(`an empty node ${isRefused ? "does not replace" : "replaces"} ${name} (R34)`, async (t) => {
    const why = whyIrreplaceable(state, id, latestReport);
    assertEquals(why !== null, isRefused);

    if (isRefused) await assertWording(t, why);
  });
}

const STOP = { stopped: true } as const;
const NOSYNC = { tags: { ...NO_TAGS, nosync: true } };
const THREE_NODES = openState();
const STRICT = openState({ mode: "strict" });
const PAIR = openState({ members: membersById(member(1), member(2)) });
const CLONING = applyAccepted(THREE_NODES, { type: "task", id: 3, kind: "reinit", inPlace: false, atMs: 0 });

/** Nodes 1 and 2 are in one zone, and node 3 is in another. */
function zoned(mode: "quorum" | "strict"): ClusterState {
  const members = membersById(member(1, { zone: "a" }), member(2, { zone: "a" }), member(3, { zone: "b" }));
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

// Each row has the state, the nodes that are down, the node to change, the change, and whether writes stop.
for (
  const [name, state, dead, id, change, stops] of [
    ["stopping one of two standbys", THREE_NODES, [], 2, STOP, false],
    ["stopping the primary of two standbys", THREE_NODES, [], 1, STOP, false],
    ["stopping the last live standby", THREE_NODES, [3], 2, STOP, true],
    ["stopping the primary of the last live standby", THREE_NODES, [3], 1, STOP, true],
    ["stopping a standby while the other is about to clone", CLONING, [], 2, STOP, true],
    ["stopping a dead standby", THREE_NODES, [3], 3, STOP, false],
    ["stopping one of two dead standbys", THREE_NODES, [2, 3], 2, STOP, false],
    ["stopping the last live standby in mode off", openState({ mode: "off" }), [3], 2, STOP, false],
    ["stopping the standby of a pair", PAIR, [], 2, STOP, false],
    ["stopping the standby of a paused pair", { ...PAIR, paused: true }, [], 2, STOP, true],
    ["stopping the standby of a strict pair", { ...PAIR, mode: "strict" }, [], 2, STOP, true],
    ["stopping the other zone", zoned("quorum"), [], 3, STOP, false],
    ["stopping the other zone in mode strict", zoned("strict"), [], 3, STOP, true],
    ["nosync on the last live standby", THREE_NODES, [3], 2, NOSYNC, false],
    ["nosync on the last live standby in mode strict", STRICT, [3], 2, NOSYNC, true],
    ["removing the last live standby in mode strict", STRICT, [3], 2, { leaving: true }, true],
    ["removing the dead standby in mode strict", STRICT, [3], 3, { leaving: true }, false],
  ] as const
) {
  Deno.test(`${name} ${stops ? "stops" : "does not stop"} writes`, () => {
    const observations = new Map([1, 2, 3].map((nodeId) => [
      nodeId,
      dead.some((id) => id === nodeId)
        ? unheard("gone", 5000, report(nodeId))
        : alive(nodeId === 1 ? primaryReport() : report(nodeId)),
    ]));

    assertEquals(wouldStopWrites(state, observations, id, change), stops);
  });
}
