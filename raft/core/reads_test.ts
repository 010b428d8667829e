// Linearizable reads (ReadIndex), on Raft cores with a simulated network. A confirmed read returns the commit index,
// which is 2 after an election: the configuration and the leader's no-op.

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
  proposeAt,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { testMessage } from "../../tests/kits/raft/core/fixtures.ts";

function read(cluster: TestCluster, id: number, requestId: number): void {
  stepCore(cluster, id, { kind: "read", requestId });
}

/** The outcomes of the reads of a node: the index, or why there is none. */
function outcomes(cluster: TestCluster, id: number): (number | string)[] {
  return coreNode(cluster, id).reads.map((read) => read.kind === "ready" ? read.index : read.reason);
}

Deno.test("a new leader answers no read before the first commit of its term", () => {
  const cluster = startCores("1 2 3");

  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);
  read(cluster, 1, 1);
  deliverAll(cluster);
  assertEquals(outcomes(cluster, 1), []);

  cluster.lose = () => false;
  elapse(cluster, 300);
  assertEquals(outcomes(cluster, 1), [2]);
});

Deno.test("a read waits for a quorum to acknowledge a heartbeat round that began after it", () => {
  const cluster = startCores("1 2 3");
  const { term } = electNode(cluster, 1);
  elapse(cluster, 200);

  cluster.lose = ({ kind }) => kind === "heartbeat_response";
  read(cluster, 1, 1);
  deliverAll(cluster);
  const respond = (from: number, round: number): void => {
    const body = { kind: "heartbeat_response", round } as const;
    stepCore(cluster, 1, { kind: "message", message: testMessage(from, 1, term, body) });
  };
  const { round } = present(coreAt(cluster, 1).leader, "its term");
  respond(2, round - 1);
  respond(3, round - 1);
  assertEquals(outcomes(cluster, 1), [], "answers to the round before");

  respond(2, round);
  assertEquals(outcomes(cluster, 1), [2]);
});

Deno.test("a read that arrives during a round waits for the next one", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  read(cluster, 1, 1);
  read(cluster, 1, 2);
  const rounds = (): (number | undefined)[] =>
    cluster.wire.map((message) => message.kind === "heartbeat" && message.to === 2 ? message.round : undefined).filter((
      round,
    ) => round !== undefined);
  assertEquals(rounds(), [2], "the second read starts no round yet");

  deliverAll(cluster);
  assertEquals(outcomes(cluster, 1), [2, 2]);
});

Deno.test("learners and non-members confirm no read", () => {
  const cluster = startCores("1 2 3 4l 5l");
  electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 2);
  crash(cluster, 3);
  read(cluster, 1, 1);
  elapse(cluster, 500);
  assertEquals(outcomes(cluster, 1), []);

  elapse(cluster, 1000);
  assertEquals(outcomes(cluster, 1), ["no_leader"], "after it stepped down");
});

Deno.test("a follower's read gets the commit index from the leader, and from no other node", () => {
  const cluster = startCores("1 2 3");
  read(cluster, 2, 1);
  assertEquals(outcomes(cluster, 2), ["no_leader"], "nobody leads");

  electNode(cluster, 1);
  elapse(cluster, 200);
  proposeAt(cluster, 1, 5);
  deliverAll(cluster);
  read(cluster, 2, 2);
  deliverAll(cluster);
  assertEquals(outcomes(cluster, 2), ["no_leader", 7]);

  // Node 2 asks node 3, which is not the leader.
  const body = { kind: "read_index", requestId: 3 } as const;
  deliverOne(cluster, testMessage(2, 3, 2, body));
  deliverAll(cluster);
  assertEquals(outcomes(cluster, 2), ["no_leader", 7, "no_leader"], "of a follower");
});

Deno.test("reads beyond maxPendingReads are rejected as busy", () => {
  const cluster = startCores("1 2 3", { maxPendingReads: 2 });

  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);
  for (let id = 1; id <= 3; id++) read(cluster, 1, id);

  assertEquals(outcomes(cluster, 1), ["busy"]);
});
