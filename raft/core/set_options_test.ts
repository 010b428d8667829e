// Changing the options of a running Raft core. Three cores run on a simulated network and clock, which `elapse()`
// advances. They start with a heartbeat interval of 100 ms and an election timeout of 1,000 ms.

import { assert, assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  coreAt,
  deliverAll,
  elapse,
  electNode,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import type { CoreOptions, NodeId } from "./types.ts";

function changeOptions(cluster: TestCluster, id: NodeId, changes: Partial<CoreOptions>): void {
  stepCore(cluster, id, { kind: "retune", options: { ...coreAt(cluster, id).options, ...changes } });
  deliverAll(cluster);
}

function msUntilHeartbeat(cluster: TestCluster, leaderId: NodeId): number {
  return present(coreAt(cluster, leaderId).leader, "the leader's state").heartbeatDueMs - cluster.nowMs;
}

Deno.test("a leader applies a shorter heartbeat interval immediately", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  elapse(cluster, 100);
  assertGreater(msUntilHeartbeat(cluster, leader.id), 10);

  changeOptions(cluster, leader.id, { heartbeatIntervalMs: 10 });

  assert(msUntilHeartbeat(cluster, leader.id) <= 10);
  assertEquals(leader.options.heartbeatIntervalMs, 10);
});

Deno.test("a follower applies a new election timeout immediately", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  const follower = coreAt(cluster, 2);

  changeOptions(cluster, follower.id, { electionTimeoutMs: 9000 });

  assertGreaterOrEqual(follower.electionDeadlineMs, cluster.nowMs + 9000);
});

Deno.test("changing the timeouts on one member at a time causes no election", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  const termBefore = leader.term;
  const faster = { heartbeatIntervalMs: 20, electionTimeoutMs: 300 };
  const slower = { heartbeatIntervalMs: 200, electionTimeoutMs: 2000 };
  const original = { heartbeatIntervalMs: 100, electionTimeoutMs: 1000 };

  for (const timeouts of [faster, slower, original]) {
    for (const id of [1, 2, 3]) {
      changeOptions(cluster, id, timeouts);
      elapse(cluster, 2 * faster.electionTimeoutMs); // Long enough for the shortest timeout to expire.
    }
  }

  assertEquals(leader.role, "leader");
  assertEquals(leader.term, termBefore);
});
