// Leadership transfer, on Raft cores with a simulated network and clock. "1w" is a witness, and "3l" a learner.
// Dropping `timeout_now` messages keeps a transfer from completing.

import { assert, assertEquals } from "@std/assert";
import {
  coreAt,
  coreNode,
  deliverAll,
  deliverOne,
  elapse,
  electNode,
  proposeAt,
  startCores,
  stepCore,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { testMessage } from "../../tests/kits/raft/core/fixtures.ts";

Deno.test("repeating a transfer request does not extend its deadline", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 100);

  cluster.lose = ({ kind }) => kind === "timeout_now";
  for (let attempt = 0; attempt < 8; attempt++) {
    stepCore(cluster, 2, { kind: "campaign" });
    deliverAll(cluster);
    elapse(cluster, 300);
  }

  assert(coreNode(cluster, 1).transfers.includes("failed"));
});

Deno.test("a witness transfers leadership away even under load", () => {
  const cluster = startCores("1w 2 3");

  cluster.lose = ({ kind }) => kind === "timeout_now";
  electNode(cluster, 1);
  cluster.lose = () => false;
  for (let round = 0; round < 240; round++) {
    proposeAt(cluster, 1);
    cluster.nowMs += 50;
    stepCore(cluster, 1, { kind: "tick" });
    deliverAll(cluster);
  }

  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a witness accepts proposals between attempts to transfer leadership", () => {
  const cluster = startCores("1w 2 3");

  cluster.lose = ({ kind }) => kind === "timeout_now";
  const leader = electNode(cluster, 1);
  let accepted = 0;
  for (let round = 0; round < 40; round++) {
    elapse(cluster, 100);
    const refused = coreNode(cluster, 1).refused.length;
    proposeAt(cluster, 1);
    deliverAll(cluster);
    if (coreNode(cluster, 1).refused.length === refused) accepted++;
  }

  assertEquals(leader.role, "leader");
  assert(accepted >= 10, `${accepted} of 40 proposals were accepted`);
});

Deno.test("a transfer makes the target the leader and loses no proposal", () => {
  // Target 0 lets the leader choose, and it chooses node 2.
  for (const target of [0, 3]) {
    const cluster = startCores("1 2 3");
    electNode(cluster, 1);
    elapse(cluster, 100);

    proposeAt(cluster, 1, 5);
    stepCore(cluster, 1, { kind: "transfer", target });
    proposeAt(cluster, 1);
    deliverAll(cluster);
    assertEquals(coreNode(cluster, 1).transfers, ["started"]);

    const refused = coreNode(cluster, 1).refused.map(({ reason }) => reason);
    assertEquals(refused, ["transferring"]);

    const leader = coreAt(cluster, target || 2);
    assertEquals([leader.role, leader.commit], ["leader", 8]);
  }
});

Deno.test("a transfer waits for the target to have the whole log", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 100);

  cluster.lose = ({ to, kind }) => to === 3 && kind === "append";
  proposeAt(cluster, 1, 5);
  deliverAll(cluster);
  stepCore(cluster, 1, { kind: "transfer", target: 3 });
  deliverAll(cluster);
  assertEquals(cluster.sent.some(({ kind }) => kind === "timeout_now"), false);

  cluster.lose = () => false;
  elapse(cluster, 500);
  assertEquals(coreAt(cluster, 3).role, "leader");
});

Deno.test("only a leader transfers, and only to a voter", () => {
  const cluster = startCores("1 2 3l");
  electNode(cluster, 1);

  for (const target of [1, 3, 9]) {
    stepCore(cluster, 1, { kind: "transfer", target });
  }
  stepCore(cluster, 2, { kind: "transfer", target: 1 });

  assertEquals(coreNode(cluster, 1).transfers, ["no_target", "no_target", "no_target"]);
  assertEquals(coreNode(cluster, 2).transfers, ["not_leader"]);
});

Deno.test("a failed transfer is reported, and the leader accepts proposals again", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  elapse(cluster, 100);

  cluster.lose = ({ kind }) => kind === "timeout_now";
  stepCore(cluster, 1, { kind: "transfer", target: 2 });
  elapse(cluster, 1200);
  proposeAt(cluster, 1);
  deliverAll(cluster);

  assertEquals(coreNode(cluster, 1).transfers, ["started", "failed"]);
  assertEquals([coreNode(cluster, 1).refused, leader.commit], [[], 3]);
});

Deno.test("a stale TimeoutNow, or one sent to a learner, is ignored", () => {
  const cluster = startCores("1 2 3l");
  const { term } = electNode(cluster, 1);
  elapse(cluster, 100);

  const timeoutNow = { kind: "timeout_now" } as const;
  deliverOne(cluster, testMessage(1, 2, term - 1, timeoutNow));
  deliverOne(cluster, testMessage(1, 3, term, timeoutNow));
  deliverAll(cluster);

  assertEquals([2, 3].map((id) => coreAt(cluster, id).role), ["follower", "follower"]);
  assertEquals(coreAt(cluster, 1).term, term);
});

Deno.test("a follower that is asked to campaign gets leadership from the leader", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 100);

  stepCore(cluster, 2, { kind: "campaign" });
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).role, "leader");
});
