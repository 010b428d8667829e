// `proposeAt(cluster, id, count, bytes)` proposes commands on a node. A new leader's log starts with two entries, the
// configuration and its no-op.

import { assertEquals } from "@std/assert";
import {
  coreAt,
  coreNode,
  deliverAll,
  elapse,
  electNode,
  isolate,
  proposeAt,
  startCores,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";

/** The reasons for which a node's proposals were rejected. */
function reasons(cluster: TestCluster, id: number): string[] {
  return coreNode(cluster, id).refused.map((item) => item.reason);
}

Deno.test("a follower rejects a proposal without a leader, and forwards it once there is one", () => {
  const cluster = startCores("1 2 3");
  proposeAt(cluster, 2);
  assertEquals(reasons(cluster, 2), ["not_leader"]);

  electNode(cluster, 1);
  elapse(cluster, 100);
  proposeAt(cluster, 2, 3);
  deliverAll(cluster);
  assertEquals([reasons(cluster, 2), coreAt(cluster, 2).commit], [["not_leader"], 5]);
});

Deno.test("size limits reject individual proposals, on the leader and through a follower", () => {
  const limits = { maxEntryBytes: 100, maxUncommittedBytes: 200 };
  for (const id of [1, 2]) {
    const cluster = startCores("1 2 3", limits);
    electNode(cluster, 1);
    elapse(cluster, 100);

    proposeAt(cluster, id, 1, 101);
    deliverAll(cluster);
    assertEquals(reasons(cluster, id), ["too_large"], `at ${id}`);

    // Without acknowledgments nothing commits, so only two of these four fit.
    cluster.lose = ({ kind }) => kind === "append_response";
    proposeAt(cluster, id, 4, 100);
    deliverAll(cluster);
    assertEquals(reasons(cluster, id), ["too_large", "busy", "busy"]);

    cluster.lose = () => false;
    elapse(cluster, 500);
    proposeAt(cluster, id, 1, 100);
    deliverAll(cluster);
    assertEquals(reasons(cluster, id).length, 3, "no further rejection after the commit");
  }
});

Deno.test("a leader that has lost its quorum refuses proposals that could never commit", () => {
  const cluster = startCores("1 2 3", { maxEntryBytes: 100, maxUncommittedBytes: 200 });
  electNode(cluster, 1);

  isolate(cluster, 1);
  proposeAt(cluster, 1, 5, 100);
  assertEquals(reasons(cluster, 1), ["busy", "busy", "busy"]);

  elapse(cluster, 1200, [1]);
  proposeAt(cluster, 1);
  assertEquals(reasons(cluster, 1).at(-1), "not_leader");
});

Deno.test("forwarded proposals are split into messages of at most maxAppendBytes", () => {
  const cluster = startCores("1 2 3", { maxAppendBytes: 250 });
  electNode(cluster, 1);
  elapse(cluster, 100);

  proposeAt(cluster, 2, 5, 100);

  const sizes = cluster.wire.map((item) => item.kind === "forward" ? item.proposals.length : 0);
  assertEquals(sizes, [2, 2, 1]);
});
