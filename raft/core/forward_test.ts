// Tests how proposals reach the Raft leader, and when they are refused. The nodes run on a simulated network and clock.

import { assertEquals } from "@std/assert";
import {
  coreAt,
  coreNode,
  deliverAll,
  elapse,
  electNode,
  healCluster,
  isolate,
  proposeAt,
  startCores,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import type { CoreOptions } from "./types.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

const LEADER = 1;
const FOLLOWER = 2;

/** Two entries of the largest size may be uncommitted at a time. Further ones are refused as "busy". */
const MAX_ENTRY_BYTES = 100;
const LIMITS = { maxEntryBytes: MAX_ENTRY_BYTES, maxUncommittedBytes: 2 * MAX_ENTRY_BYTES };

/** Three nodes that all know their leader. */
function startWithLeader(options: Partial<CoreOptions> = {}): TestCluster {
  const cluster = startCores("1 2 3", options);
  electNode(cluster, LEADER);
  elapse(cluster, HEARTBEAT_MS);
  return cluster;
}

/** Proposes commands at a node, and delivers all messages. */
function propose(cluster: TestCluster, id: number, { count = 1, bytes = 1 } = {}): void {
  proposeAt(cluster, id, count, bytes);
  deliverAll(cluster);
}

/** The reasons for which a node's proposals have been refused so far. */
function refusals(cluster: TestCluster, id: number): string[] {
  return coreNode(cluster, id).refused.map((item) => item.reason);
}

Deno.test("a follower refuses a proposal while there is no leader", () => {
  const cluster = startCores("1 2 3");

  propose(cluster, FOLLOWER);

  assertEquals(refusals(cluster, FOLLOWER), ["not_leader"]);
});

Deno.test("a follower forwards proposals to the leader", () => {
  const cluster = startWithLeader();

  propose(cluster, FOLLOWER, { count: 3 });

  const initialEntries = 2; // The configuration and the leader's no-op.
  assertEquals(coreAt(cluster, FOLLOWER).commit, initialEntries + 3);
  assertEquals(refusals(cluster, FOLLOWER), []);
});

Deno.test("forwarded proposals are split into messages of at most maxAppendBytes", () => {
  const cluster = startWithLeader({ maxAppendBytes: 250 });
  const count = 5;
  const bytes = 100;

  proposeAt(cluster, FOLLOWER, count, bytes);

  // `wire` has the messages in flight. Two proposals of 100 bytes fit into 250, and three do not.
  const proposalsPerMessage = cluster.wire.map((message) => message.kind === "forward" ? message.proposals.length : 0);
  assertEquals(proposalsPerMessage, [2, 2, 1]);
});

for (const [node, id] of [["the leader", LEADER], ["a follower", FOLLOWER]] as const) {
  Deno.test(`a proposal at ${node} is refused if it exceeds maxEntryBytes`, () => {
    const cluster = startWithLeader(LIMITS);

    propose(cluster, id, { bytes: MAX_ENTRY_BYTES + 1 });

    assertEquals(refusals(cluster, id), ["too_large"]);
  });

  Deno.test(`proposals at ${node} are refused only while they would exceed maxUncommittedBytes`, () => {
    const cluster = startWithLeader(LIMITS);

    // Without acknowledgments nothing commits, so only two of these four fit.
    cluster.lose = ({ kind }) => kind === "append_response";
    propose(cluster, id, { count: 4, bytes: MAX_ENTRY_BYTES });
    assertEquals(refusals(cluster, id), ["busy", "busy"]);

    healCluster(cluster);
    elapse(cluster, 5 * HEARTBEAT_MS);
    propose(cluster, id, { bytes: MAX_ENTRY_BYTES });
    assertEquals(refusals(cluster, id), ["busy", "busy"], "no further refusal after the commit");
  });
}

Deno.test("an isolated leader accepts no more than maxUncommittedBytes", () => {
  const cluster = startWithLeader(LIMITS);
  isolate(cluster, LEADER);

  propose(cluster, LEADER, { count: 5, bytes: MAX_ENTRY_BYTES });

  assertEquals(refusals(cluster, LEADER), ["busy", "busy", "busy"], "two of the five fit");
});

Deno.test("an isolated leader refuses proposals as a non-leader after the election timeout of 1 s", () => {
  const cluster = startWithLeader(LIMITS);
  isolate(cluster, LEADER);
  propose(cluster, LEADER, { count: 2, bytes: MAX_ENTRY_BYTES });

  elapse(cluster, ELECTION_TIMEOUT_MS + 2 * HEARTBEAT_MS, [LEADER]); // Only the leader's timers run.
  propose(cluster, LEADER);

  assertEquals(refusals(cluster, LEADER), ["not_leader"]);
});
