import { assert, assertEquals } from "@std/assert";
import { coreAt, deliverAll, elapse, electNode, startCores, stepCore } from "../../tests/kits/raft/core/cluster_kit.ts";

Deno.test("a shorter heartbeat interval applies at once", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  elapse(cluster, 100);

  const before = leader.leader?.heartbeatDueMs ?? 0;
  const options = { ...leader.options, heartbeatIntervalMs: 10 };
  stepCore(cluster, 1, { kind: "retune", options });
  deliverAll(cluster);

  assert((leader.leader?.heartbeatDueMs ?? 0) <= cluster.nowMs + 10);
  assert(before > cluster.nowMs + 10, "it was due later before");
  assertEquals(coreAt(cluster, 1).options.heartbeatIntervalMs, 10);
});

Deno.test("a follower applies a new election timeout immediately", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  const follower = coreAt(cluster, 2);
  const options = { ...follower.options, electionTimeoutMs: 9000 };
  stepCore(cluster, 2, { kind: "retune", options });

  assert(follower.electionDeadlineMs >= cluster.nowMs + 9000);
});

Deno.test("the leader and term are stable while members change their timeouts one at a time", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);

  const { term } = leader;

  for (const [heartbeatIntervalMs, electionTimeoutMs] of [[20, 300], [200, 2000], [100, 1000]]) {
    for (const id of [1, 2, 3]) {
      const options = {
        ...coreAt(cluster, id).options,
        heartbeatIntervalMs: heartbeatIntervalMs ?? 0,
        electionTimeoutMs: electionTimeoutMs ?? 0,
      };
      stepCore(cluster, id, { kind: "retune", options });
      deliverAll(cluster);
      for (let step = 0; step < 30; step++) elapse(cluster, 20);
    }
  }

  assertEquals([leader.role, leader.term], ["leader", term]);
});
