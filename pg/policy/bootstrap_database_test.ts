// Tests which node the Raft leader appoints to bootstrap the cluster, which must happen only once (rule R34 in
// docs/internals/rules.md). That node creates the database, or "adopts" one that already exists in its data directory.
//
// The cluster has the nodes 1, 2 and 3. A test lists what the leader knows of each, by ID. It has heard nothing from a
// node that is left out.

import { assertEquals } from "@std/assert";
import { member, membersById } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, EMPTY_STATE } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** The setting in `policyInput()`. */
const FAILOVER_TIMEOUT_MS = 5000;
/** How long the leader waits for all nodes to report before it appoints one. */
const REPORT_WAIT_MS = 500;

/** It has no data directory, and does not count as a synchronous standby yet. */
const NEW_MEMBER = { incarnation: null, counted: false };
const NEW_CLUSTER: ClusterState = {
  ...EMPTY_STATE,
  members: membersById(member(1, NEW_MEMBER), member(2, NEW_MEMBER), member(3, NEW_MEMBER)),
  phase: { kind: "unformed" },
};
/** Node 1 is alone in the site "west", so the site of nodes 2 and 3 is the main one. */
const TWO_SITES = { ...NEW_CLUSTER, members: membersById(member(1, { site: "west" }), member(2), member(3)) };

/** A cluster that has already appointed a node. Appointments are numbered by `attempt`. */
function bootstrapping(appointment: { bootstrapNode: number; attempt: number }): ClusterState {
  return { ...NEW_CLUSTER, phase: { kind: "bootstrapping", ...appointment } };
}

/** A node that reports an empty data directory. */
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

/** A node that reports a database to adopt. */
function nodeWithDatabase(id: number, patch: Partial<AgentReport> = {}): Observation {
  return emptyNode(id, { adopts: true, ...patch });
}

/** A node whose process exited that long ago. */
function downFor(ms: number): Observation {
  return unheard("gone", ms);
}

function unreachableFor(ms: number): Observation {
  return unheard("silent", ms);
}

/** A node that is connected but sends no report, as a witness does. */
const WITHOUT_REPORT = alive(null);

/**
 * The leader's next appointment, or null if it makes none. `after` is the attempt that it replaces, or 0 for none.
 * By default, the leader has outwaited every timeout, and is not itself configured to adopt a database.
 */
function appointmentAmong(
  nodes: Readonly<Record<number, Observation>>,
  { cluster = NEW_CLUSTER, waitedMs = 10_000, adopts = false } = {},
): { node: number; after: number } | null {
  const input = policyInput(nodes, { phaseMs: waitedMs });
  const settings = { ...input.settings, adopts };
  const { command } = decide(cluster, { ...input, settings });
  return command?.type === "appoint" ? { node: command.bootstrapNode, after: command.after } : null;
}

Deno.test("no node is appointed before one has reported", () => {
  assertEquals(appointmentAmong({}), null);
});

Deno.test("the empty node with the lowest ID is appointed", () => {
  const nodes = { 1: emptyNode(1), 2: emptyNode(2), 3: emptyNode(3) };

  assertEquals(appointmentAmong(nodes), { node: 1, after: 0 });
});

const UNFIT_NODES = {
  "is down": downFor(5),
  "sends no report": WITHOUT_REPORT,
  "has failed": emptyNode(1, { state: "failed" }),
  "is starting PostgreSQL": emptyNode(1, { state: "starting" }),
};

for (const [condition, unfitNode] of Object.entries(UNFIT_NODES)) {
  Deno.test(`a node that ${condition} is passed over`, () => {
    const nodes = { 1: unfitNode, 2: emptyNode(2), 3: emptyNode(3) };

    assertEquals(appointmentAmong(nodes), { node: 2, after: 0 });
  });
}

Deno.test("the leader waits briefly for nodes that it has not heard from", () => {
  const nodes = { 2: emptyNode(2) };

  assertEquals(appointmentAmong(nodes, { waitedMs: REPORT_WAIT_MS - 1 }), null);
  assertEquals(appointmentAmong(nodes, { waitedMs: REPORT_WAIT_MS }), { node: 2, after: 0 });
});

Deno.test("the leader does not wait for a report from a connected witness", () => {
  const nodes = { 1: emptyNode(1), 2: emptyNode(2), 3: WITHOUT_REPORT };

  assertEquals(appointmentAmong(nodes, { waitedMs: 0 }), { node: 1, after: 0 });
});

Deno.test("a node of the main site is preferred to a lower ID", () => {
  const nodes = { 1: emptyNode(1), 2: emptyNode(2), 3: emptyNode(3) };

  assertEquals(appointmentAmong(nodes, { cluster: TWO_SITES }), { node: 2, after: 0 });
});

Deno.test("a node outside the main site is appointed only after failover_timeout", () => {
  const nodes = { 1: emptyNode(1) };
  const cluster = TWO_SITES;

  assertEquals(appointmentAmong(nodes, { cluster, waitedMs: FAILOVER_TIMEOUT_MS - 1 }), null);
  assertEquals(appointmentAmong(nodes, { cluster, waitedMs: FAILOVER_TIMEOUT_MS }), { node: 1, after: 0 });
});

/** The number of the attempt is arbitrary. A replacement must name it in `after`. */
const NODE_1_APPOINTED = bootstrapping({ bootstrapNode: 1, attempt: 4 });
const NODE_2_REPLACES_IT = { node: 2, after: 4 };
const OTHER_NODES = { 2: emptyNode(2), 3: emptyNode(3) };

Deno.test("an appointed node that is at work is not replaced", () => {
  const nodes = { 1: emptyNode(1, { state: "starting" }), ...OTHER_NODES };

  assertEquals(appointmentAmong(nodes, { cluster: NODE_1_APPOINTED }), null);
});

Deno.test("an appointed node is replaced once it has been unreachable for failover_timeout", () => {
  const justBefore = { 1: unreachableFor(FAILOVER_TIMEOUT_MS - 1), ...OTHER_NODES };
  const atTimeout = { 1: unreachableFor(FAILOVER_TIMEOUT_MS), ...OTHER_NODES };

  assertEquals(appointmentAmong(justBefore, { cluster: NODE_1_APPOINTED }), null);
  assertEquals(appointmentAmong(atTimeout, { cluster: NODE_1_APPOINTED }), NODE_2_REPLACES_IT);
});

Deno.test("an appointed node that the leader has never heard from is replaced after failover_timeout", () => {
  const cluster = NODE_1_APPOINTED;

  assertEquals(appointmentAmong(OTHER_NODES, { cluster, waitedMs: FAILOVER_TIMEOUT_MS - 1 }), null);
  assertEquals(appointmentAmong(OTHER_NODES, { cluster, waitedMs: FAILOVER_TIMEOUT_MS }), NODE_2_REPLACES_IT);
});

Deno.test("an appointed node whose process has exited is replaced at once", () => {
  const nodes = { 1: downFor(5), ...OTHER_NODES };

  assertEquals(appointmentAmong(nodes, { cluster: NODE_1_APPOINTED }), NODE_2_REPLACES_IT);
});

Deno.test("an appointed node that has failed is replaced only if another node is available", () => {
  const failedNode = { 1: emptyNode(1, { state: "failed" }) };

  assertEquals(appointmentAmong({ ...failedNode, ...OTHER_NODES }, { cluster: NODE_1_APPOINTED }), NODE_2_REPLACES_IT);
  assertEquals(appointmentAmong(failedNode, { cluster: NODE_1_APPOINTED }), null);
});

Deno.test("a node that was replaced is appointed again if no other node is left", () => {
  const cluster = bootstrapping({ bootstrapNode: 2, attempt: 2 });
  // An incarnation is the ID of a data directory, here the one that node 1 created in the first attempt.
  const nodes = { 1: emptyNode(1, { incarnation: 10 }), 2: downFor(5) };

  assertEquals(appointmentAmong(nodes, { cluster }), { node: 1, after: 2 });
});

Deno.test("the node with a database to adopt is appointed", () => {
  const nodes = { 1: emptyNode(1), 2: nodeWithDatabase(2), 3: emptyNode(3) };

  assertEquals(appointmentAmong(nodes, { adopts: true }), { node: 2, after: 0 });
});

Deno.test("the node with a database to adopt is appointed even by a leader that expects none", () => {
  const nodes = { 1: emptyNode(1), 2: emptyNode(2), 3: nodeWithDatabase(3) };

  assertEquals(appointmentAmong(nodes, { adopts: false }), { node: 3, after: 0 });
});

Deno.test("a leader that is configured to adopt a database appoints no empty node", () => {
  const nodes = { 1: emptyNode(1), 2: emptyNode(2), 3: emptyNode(3) };

  assertEquals(appointmentAmong(nodes, { adopts: true }), null);
});

Deno.test("no node is appointed if the one with the database to adopt has failed", () => {
  const nodes = { 1: emptyNode(1), 2: nodeWithDatabase(2, { state: "failed" }), 3: emptyNode(3) };

  assertEquals(appointmentAmong(nodes, { adopts: true }), null);
});

Deno.test("no node is appointed if two have a database to adopt, even if one of them has failed", () => {
  const bothWorking = { 1: nodeWithDatabase(1), 2: emptyNode(2), 3: nodeWithDatabase(3) };
  const oneFailed = { ...bothWorking, 3: nodeWithDatabase(3, { state: "failed" }) };

  assertEquals(appointmentAmong(bothWorking, { adopts: true }), null);
  assertEquals(appointmentAmong(oneFailed, { adopts: true }), null);
});

Deno.test("an adoption waits up to failover_timeout for a node that may have a second database", () => {
  for (const unknownNode of [unreachableFor(2000), WITHOUT_REPORT]) {
    const nodes = { 1: nodeWithDatabase(1), 2: emptyNode(2), 3: unknownNode };

    assertEquals(appointmentAmong(nodes, { adopts: true, waitedMs: FAILOVER_TIMEOUT_MS - 1 }), null);
    assertEquals(appointmentAmong(nodes, { adopts: true, waitedMs: FAILOVER_TIMEOUT_MS }), { node: 1, after: 0 });
  }
});

Deno.test("a node whose database is being adopted is never replaced", () => {
  const cluster = bootstrapping({ bootstrapNode: 2, attempt: 1 });

  for (const brokenNode of [downFor(9999), emptyNode(2, { state: "failed" })]) {
    const nodes = { 1: emptyNode(1), 2: brokenNode, 3: emptyNode(3) };

    assertEquals(appointmentAmong(nodes, { cluster, adopts: true }), null);
  }
});
