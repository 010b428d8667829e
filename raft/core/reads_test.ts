// Tests linearizable reads (ReadIndex; Raft thesis, section 6.4). The leader confirms that it still leads with a
// numbered round of heartbeats, and then answers with its commit index.
//
// The nodes run on a simulated network and clock. `elapse()` advances time and delivers messages.

import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  coreAt,
  coreNode,
  crash,
  deliverAll,
  deliverOne,
  elapse,
  electNode,
  healCluster,
  proposeAt,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { testMessage } from "../../tests/kits/raft/core/fixtures.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

/** The commit index after an election: the configuration and the leader's no-op. */
const FIRST_COMMIT = 2;

/** A cluster that node 1 has led for a few heartbeats. */
function startWithLeader(members = "1 2 3"): TestCluster {
  const cluster = startCores(members);
  electNode(cluster, 1);
  elapse(cluster, 2 * HEARTBEAT_MS);
  return cluster;
}

/** Starts reads at a node. Their messages are not delivered yet. */
function read(cluster: TestCluster, id: number, { count } = { count: 1 }): void {
  for (let requestId = 1; requestId <= count; requestId++) stepCore(cluster, id, { kind: "read", requestId });
}

/** The outcomes of the reads of a node: the index, or why there is none. */
function outcomes(cluster: TestCluster, id: number): (number | string)[] {
  return coreNode(cluster, id).reads.map((read) => read.kind === "ready" ? read.index : read.reason);
}

function currentRound(cluster: TestCluster): number {
  return present(coreAt(cluster, 1).leader, "the leader's state").round;
}

function acknowledge(cluster: TestCluster, { from, round }: { from: number; round: number }): void {
  deliverOne(cluster, testMessage(from, 1, coreAt(cluster, 1).term, { kind: "heartbeat_response", round }));
}

Deno.test("a new leader answers no read before the first commit of its term", () => {
  const cluster = startCores("1 2 3");
  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);

  read(cluster, 1);
  deliverAll(cluster);
  assertEquals(outcomes(cluster, 1), []);

  healCluster(cluster);
  elapse(cluster, 3 * HEARTBEAT_MS);
  assertEquals(outcomes(cluster, 1), [FIRST_COMMIT]);
});

Deno.test("a read waits for a quorum to acknowledge a heartbeat round that began after it", () => {
  const cluster = startWithLeader();
  read(cluster, 1);
  const round = currentRound(cluster);

  acknowledge(cluster, { from: 2, round: round - 1 });
  acknowledge(cluster, { from: 3, round: round - 1 });
  assertEquals(outcomes(cluster, 1), []);

  acknowledge(cluster, { from: 2, round }); // With the leader, that is two of three.
  assertEquals(outcomes(cluster, 1), [FIRST_COMMIT]);
});

Deno.test("a read that arrives during a round starts the next one only when that has ended", () => {
  const cluster = startWithLeader();
  const roundBefore = currentRound(cluster);

  read(cluster, 1, { count: 2 });
  const heartbeats = cluster.wire.filter((message) => message.kind === "heartbeat").filter(({ to }) => to === 2);
  assertEquals(heartbeats.map(({ round }) => round), [roundBefore + 1]);

  deliverAll(cluster);
  assertEquals(outcomes(cluster, 1), [FIRST_COMMIT, FIRST_COMMIT]);
});

/** A leader that reaches only the learners 4 and 5. */
function startWithoutQuorum(): TestCluster {
  const cluster = startWithLeader("1 2 3 4l 5l");
  crash(cluster, 2);
  crash(cluster, 3);
  return cluster;
}

Deno.test("learners confirm no read", () => {
  const cluster = startWithoutQuorum();

  read(cluster, 1);
  elapse(cluster, 5 * HEARTBEAT_MS);

  assertEquals(outcomes(cluster, 1), []);
});

Deno.test("a pending read fails when the leader steps down", () => {
  const cluster = startWithoutQuorum();

  read(cluster, 1);
  elapse(cluster, 1.5 * ELECTION_TIMEOUT_MS);

  assertEquals(outcomes(cluster, 1), ["no_leader"]);
});

Deno.test("a follower's read fails while there is no leader", () => {
  const cluster = startCores("1 2 3");

  read(cluster, 2);

  assertEquals(outcomes(cluster, 2), ["no_leader"]);
});

Deno.test("a follower's read gets the leader's commit index", () => {
  const cluster = startWithLeader();
  const commandCount = 5;
  proposeAt(cluster, 1, commandCount);
  deliverAll(cluster);

  read(cluster, 2);
  deliverAll(cluster);

  assertEquals(outcomes(cluster, 2), [FIRST_COMMIT + commandCount]);
});

Deno.test("a follower refuses a read that another follower forwards to it", () => {
  const cluster = startWithLeader();
  const from = 2;
  const to = 3;

  deliverOne(cluster, testMessage(from, to, coreAt(cluster, from).term, { kind: "read_index", requestId: 3 }));
  deliverAll(cluster);

  assertEquals(outcomes(cluster, from), ["no_leader"]);
});

Deno.test("reads beyond maxPendingReads are rejected as busy", () => {
  const cluster = startCores("1 2 3", { maxPendingReads: 2 });
  // Nothing commits, so the reads stay pending.
  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);

  read(cluster, 1, { count: 3 });

  assertEquals(outcomes(cluster, 1), ["busy"], "only the third read has an outcome");
});
