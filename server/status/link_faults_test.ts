/**
 * Tests how the status detects a faulty link between nodes that are up: a replication stream that has stalled, or new
 * connections to the primary that fail while the existing ones work.
 *
 * In `openState()`, node 1 is the primary, and nodes 2 and 3 are its standbys. An epoch is one primary's term of
 * office; this is epoch 1. `alive(report)` is a node whose pgraft process responds with that report, and `report(id)`
 * is that of a streaming standby at LSN 100. A report's `connectedMs` says how long ago the node last connected to each
 * other node's PostgreSQL, and `unreachable` lists the standbys to which it cannot. `failover_timeout` is 5 s.
 *
 * Rule R51 in docs/internals/rules.md: new connections to the primary are checked for the status, but never decide a
 * failover.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import { decide } from "../../pg/policy/decide.ts";
import {
  type AgentReport,
  findPrimaryLinkFault,
  type Observation,
  remedyFor,
  whyUnconfirmed,
} from "../../pg/policy/mod.ts";
import { openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";

type Seen = Readonly<Record<number, Observation>>;

const HEALTHY = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)) };
/** A node whose pgraft process exited 50 ms ago, too recently for a failover. */
const JUST_EXITED = unheard("gone", 50);

function unreachableFor(ms: number): Observation {
  return unheard("silent", ms);
}

/** The command that the leader would propose for a cluster in `openState()`, if any. */
function decisionOn(seen: Seen): ReturnType<typeof decide>["command"] {
  return decide(openState(), policyInput(seen)).command;
}

/** A standby that claims to stream from `upstream`, and last received something `silentMs` ago. */
function standby(id: number, { upstream, silentMs }: { upstream: number; silentMs: number }): Observation {
  const following = { epoch: 1, upstream, streaming: true, silentMs, refused: false, unreachedMs: 0 };
  return alive(report(id, { following }));
}

/** A primary that has had no stream to either standby for this long. */
function primaryAloneFor(ms: number): Observation {
  return alive(primaryReport({ standbys: [], absent: [{ id: 2, ms }, { id: 3, ms }] }));
}

// Each case asks why node 3 does not confirm WAL. A gap counts from 1 s on, or from 5 s on behind another standby. Both
// standbys are at LSN 100, unless a case says otherwise.
const UNCONFIRMED_STANDBYS = [
  {
    name: "has stalled if neither it nor the primary has heard from the other for 5 s",
    seen: { 1: primaryAloneFor(5000), 3: standby(3, { upstream: 1, silentMs: 5000 }) },
    expected: "stalled",
  },
  {
    name: "is catching up if it receives WAL, but confirms none",
    seen: { 1: primaryAloneFor(5000), 3: standby(3, { upstream: 1, silentMs: 20 }) },
    expected: "catches_up",
  },
  {
    name: "is not flagged if the primary has missed it only for a moment",
    seen: { 1: primaryAloneFor(100), 3: standby(3, { upstream: 1, silentMs: 5000 }) },
    expected: null,
  },
  {
    name: "is not flagged without a current report of the primary",
    seen: { 1: JUST_EXITED, 3: standby(3, { upstream: 1, silentMs: 5000 }) },
    expected: null,
  },
  {
    name: "is not flagged if it streams from another standby, and has all its WAL",
    seen: { 1: primaryAloneFor(5000), 3: standby(3, { upstream: 2, silentMs: 5000 }) },
    expected: null,
  },
  {
    name: "has stalled if it streams from another standby, and gets none of its newer WAL",
    seen: {
      1: primaryAloneFor(5000),
      2: alive(report(2, { position: { epoch: 1, lsn: 200 } })),
      3: standby(3, { upstream: 2, silentMs: 5000 }),
    },
    expected: "stalled",
  },
];

for (const { name, seen, expected } of UNCONFIRMED_STANDBYS) {
  Deno.test(`a standby that claims to stream ${name}`, () => {
    const { observations } = policyInput({ 2: standby(2, { upstream: 1, silentMs: 5000 }), ...seen });

    const reason = whyUnconfirmed(observations, 3);

    assertEquals(reason, expected);
  });
}

/** Part of a standby's report: its new connections to the primary of epoch 1 fail. */
const CANNOT_CONNECT = { unreachablePrimary: 1 };

function bothStandbys(patch: Partial<AgentReport>): Seen {
  return { 2: alive(report(2, patch)), 3: alive(report(3, patch)) };
}

Deno.test("findPrimaryLinkFault() lists the standbys that cannot connect to the primary", () => {
  const { observations } = policyInput({ ...HEALTHY, ...bothStandbys(CANNOT_CONNECT) });

  const fault = findPrimaryLinkFault(openState(), observations);

  assertEquals(fault?.from, [2, 3]);
});

Deno.test("findPrimaryLinkFault() ignores failed connections to the primary of an earlier epoch", () => {
  const { observations } = policyInput({ ...HEALTHY, ...bothStandbys({ unreachablePrimary: 0 }) });

  const fault = findPrimaryLinkFault(openState(), observations);

  assertEquals(fault, null);
});

const FAILING_PRIMARIES = {
  "whose postmaster hangs": alive(primaryReport({ isStalled: true })),
  "whose streams are cut too": alive(primaryReport({ standbys: [] })),
  "whose machine is unreachable": unreachableFor(3000),
};

for (const [name, primary] of Object.entries(FAILING_PRIMARIES)) {
  Deno.test(`findPrimaryLinkFault() leaves a primary ${name} to failure detection`, () => {
    const { observations } = policyInput({ 1: primary, ...bothStandbys(CANNOT_CONNECT) });

    const fault = findPrimaryLinkFault(openState(), observations);

    assertEquals(fault, null);
  });
}

Deno.test("failing new connections to the primary cause no failover", () => {
  const decision = decisionOn({ ...HEALTHY, ...bothStandbys(CANNOT_CONNECT) });

  assertEquals(decision?.type, undefined);
});

Deno.test("successful new connections to the primary do not prevent a failover", () => {
  // The default report has a recent connection to the primary. 6 s exceed `failover_timeout`.
  const lostStream = { epoch: 1, upstream: 1, streaming: false, silentMs: 6000, refused: false, unreachedMs: 6000 };

  const decision = decisionOn({ 1: unreachableFor(6000), ...bothStandbys({ following: lostStream }) });

  // This command begins a failover.
  assertEquals(decision?.type, "attempt");
});

// `{}` is a healthy standby, which can connect to both other nodes.
const REMEDIES: readonly { name: string; node2: Partial<AgentReport>; node3: Partial<AgentReport>; remedy: string }[] =
  [
    {
      name: "a switchover if the standbys can connect only to each other",
      node2: { ...CANNOT_CONNECT, connectedMs: { 3: 0 }, unreachable: [] },
      node3: { ...CANNOT_CONNECT, connectedMs: { 2: 0 }, unreachable: [] },
      remedy: "move_primary",
    },
    {
      name: "a switchover if the primary shuts out one standby",
      node2: { ...CANNOT_CONNECT, connectedMs: { 3: 0 }, unreachable: [] },
      node3: {},
      remedy: "move_primary",
    },
    {
      name: "fixing a standby that can connect to no node",
      node2: { ...CANNOT_CONNECT, connectedMs: {}, unreachable: [] },
      node3: {},
      remedy: "fix_other_nodes",
    },
    {
      name: "no switchover if every node drops new connections",
      node2: { ...CANNOT_CONNECT, connectedMs: {}, unreachable: [3] },
      node3: { ...CANNOT_CONNECT, connectedMs: {}, unreachable: [2] },
      remedy: "no_successor",
    },
  ];

for (const { name, node2, node3, remedy } of REMEDIES) {
  Deno.test(`remedyFor() advises ${name}`, () => {
    const primary = alive({ ...primaryReport(), connectedMs: {} });
    const { observations } = policyInput({ 1: primary, 2: alive(report(2, node2)), 3: alive(report(3, node3)) });
    const fault = present(findPrimaryLinkFault(openState(), observations), "a fault");

    const advice = remedyFor(openState(), observations, fault);

    assertEquals(advice, remedy);
  });
}
