// Leadership transfer, on Raft cores with a simulated network and clock. The leader brings the target up to date, and
// then sends it `timeout_now`, which makes it campaign. A transfer fails after an election timeout of 1,000 ms.
//
// In a list of members, "3l" is a learner, which has no vote. "1w" is a witness, which votes but hands leadership on if
// it is elected. Entry 1 of the log is the initial configuration, and entry 2 the first leader's no-op.

import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import {
  coreAt,
  coreNode,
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

/** The target that leaves the choice to the leader. */
const ANY_TARGET = 0;

/** Starts a cluster that node 1 has led for one heartbeat interval. */
function startLedByNode1(members: string): TestCluster {
  const cluster = startCores(members);
  electNode(cluster, 1);
  elapse(cluster, 100);
  return cluster;
}

/** Keeps every transfer from completing. */
function dropTimeoutNow(cluster: TestCluster): void {
  cluster.lose = ({ kind }) => kind === "timeout_now";
}

/** The first two entries, five proposals and the successor's no-op. */
const COMMIT_AFTER_TRANSFER = 8;

for (
  const { name, target, successor } of [
    { name: "a given target", target: 3, successor: 3 },
    { name: "a target that the leader chooses", target: ANY_TARGET, successor: 2 },
  ]
) {
  Deno.test(`a transfer to ${name} hands over every accepted proposal`, () => {
    const cluster = startLedByNode1("1 2 3");
    proposeAt(cluster, 1, 5);

    stepCore(cluster, 1, { kind: "transfer", target });
    deliverAll(cluster);

    assertEquals(coreNode(cluster, 1).transfers, ["started"]);
    assertEquals(coreAt(cluster, successor).role, "leader");
    assertEquals(coreAt(cluster, successor).commit, COMMIT_AFTER_TRANSFER);
  });

  Deno.test(`a leader refuses proposals during a transfer to ${name}`, () => {
    const cluster = startLedByNode1("1 2 3");
    proposeAt(cluster, 1, 5);
    stepCore(cluster, 1, { kind: "transfer", target });

    proposeAt(cluster, 1);
    deliverAll(cluster);

    assertEquals(coreNode(cluster, 1).refused.map(({ reason }) => reason), ["transferring"]);
    assertEquals(coreAt(cluster, successor).commit, COMMIT_AFTER_TRANSFER);
  });
}

Deno.test("a transfer waits for the target to have the whole log", () => {
  const cluster = startLedByNode1("1 2 3");
  cluster.lose = ({ to, kind }) => to === 3 && kind === "append";
  proposeAt(cluster, 1, 5);
  deliverAll(cluster);

  stepCore(cluster, 1, { kind: "transfer", target: 3 });
  deliverAll(cluster);
  assertEquals(cluster.sent.some(({ kind }) => kind === "timeout_now"), false);

  healCluster(cluster);
  elapse(cluster, 500);
  assertEquals(coreAt(cluster, 3).role, "leader");
});

for (const [name, target] of [["itself", 1], ["a learner", 3], ["an unknown node", 9]] as const) {
  Deno.test(`a leader refuses a transfer to ${name}`, () => {
    const cluster = startCores("1 2 3l");
    electNode(cluster, 1);

    stepCore(cluster, 1, { kind: "transfer", target });

    assertEquals(coreNode(cluster, 1).transfers, ["no_target"]);
  });
}

Deno.test("a follower refuses to start a transfer", () => {
  const cluster = startCores("1 2 3l");
  electNode(cluster, 1);

  stepCore(cluster, 2, { kind: "transfer", target: 1 });

  assertEquals(coreNode(cluster, 2).transfers, ["not_leader"]);
});

Deno.test("a leader accepts proposals again after a transfer has failed", () => {
  const cluster = startLedByNode1("1 2 3");
  dropTimeoutNow(cluster);
  stepCore(cluster, 1, { kind: "transfer", target: 2 });
  elapse(cluster, 1200);
  assertEquals(coreNode(cluster, 1).transfers, ["started", "failed"]);

  proposeAt(cluster, 1);
  deliverAll(cluster);

  assertEquals(coreNode(cluster, 1).refused, []);
  assertEquals(coreAt(cluster, 1).commit, 3);
});

Deno.test("a follower that is asked to campaign gets leadership from the leader", () => {
  const cluster = startLedByNode1("1 2 3");

  stepCore(cluster, 2, { kind: "campaign" });
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).role, "leader");
});

Deno.test("repeating a transfer request does not extend its deadline", () => {
  const cluster = startLedByNode1("1 2 3");
  dropTimeoutNow(cluster);

  // Each time, node 2 asks the leader for a transfer, well before the previous one expires.
  for (let attempt = 0; attempt < 8; attempt++) {
    stepCore(cluster, 2, { kind: "campaign" });
    deliverAll(cluster);
    elapse(cluster, 300);
  }

  assert(coreNode(cluster, 1).transfers.includes("failed"));
});

Deno.test("a follower ignores timeout_now of an earlier term", () => {
  const cluster = startLedByNode1("1 2 3l");
  const { term } = coreAt(cluster, 1);

  deliverOne(cluster, testMessage(1, 2, term - 1, { kind: "timeout_now" }));
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).role, "follower");
  assertEquals(coreAt(cluster, 1).term, term);
});

Deno.test("a learner ignores timeout_now", () => {
  const cluster = startLedByNode1("1 2 3l");
  const { term } = coreAt(cluster, 1);

  deliverOne(cluster, testMessage(1, 3, term, { kind: "timeout_now" }));
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 3).role, "follower");
  assertEquals(coreAt(cluster, 1).term, term);
});

Deno.test("a witness transfers leadership away even under load", () => {
  const cluster = startCores("1w 2 3");
  dropTimeoutNow(cluster);
  const witness = electNode(cluster, 1);
  healCluster(cluster);

  // Whenever the witness's timer fires, the others lack its latest proposal.
  for (let round = 0; round < 240; round++) {
    proposeAt(cluster, 1);
    cluster.nowMs += 50;
    stepCore(cluster, 1, { kind: "tick" });
    deliverAll(cluster);
  }

  assertEquals(witness.role, "follower");
});

Deno.test("a witness accepts proposals between attempts to transfer leadership", () => {
  const cluster = startCores("1w 2 3");
  dropTimeoutNow(cluster);
  const witness = electNode(cluster, 1);
  const proposed = 40;

  for (let count = 0; count < proposed; count++) {
    elapse(cluster, 100);
    proposeAt(cluster, 1);
    deliverAll(cluster);
  }

  const accepted = proposed - coreNode(cluster, 1).refused.length;
  assertEquals(witness.role, "leader");
  assertGreaterOrEqual(accepted, proposed / 4);
});
