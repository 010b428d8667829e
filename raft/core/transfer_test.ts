// Leadership transfer, on Raft cores with a simulated network and clock. The leader brings the target up to date, and
// then sends it `timeout_now`, which makes it campaign. A transfer fails after an election timeout.
//
// In a list of members, "3l" is a learner, which has no vote. "1w" is a witness, which votes but hands leadership on if
// it is elected. Entry 1 of the log is the initial configuration, and entry 2 the first leader's no-op.
// A test node records what became of the `transfers` that it was asked for, and the proposals that it `refused`.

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
import type { Message } from "./messages.ts";

const HEARTBEAT_INTERVAL_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;
/** The target that leaves the choice to the leader. */
const ANY_TARGET = 0;

/** Starts a cluster that node 1 has led for one heartbeat interval. */
function startLedByNode1(members: string): TestCluster {
  const cluster = startCores(members);
  electNode(cluster, 1);
  elapse(cluster, HEARTBEAT_INTERVAL_MS);
  return cluster;
}

/** Keeps every transfer from completing. */
function dropTimeoutNow(cluster: TestCluster): void {
  cluster.lose = ({ kind }) => kind === "timeout_now";
}

const PROPOSALS = 5;
/** The first two entries, the proposals and the successor's no-op. */
const COMMIT_AFTER_TRANSFER = 2 + PROPOSALS + 1;

for (
  const { name, target, successor } of [
    { name: "a given target", target: 3, successor: 3 },
    // Of two followers with equally long logs, it takes the first.
    { name: "a target that the leader chooses", target: ANY_TARGET, successor: 2 },
  ]
) {
  Deno.test(`a transfer to ${name} hands over every accepted proposal`, () => {
    const cluster = startLedByNode1("1 2 3");
    proposeAt(cluster, 1, PROPOSALS);

    stepCore(cluster, 1, { kind: "transfer", target });
    deliverAll(cluster);

    assertEquals(coreNode(cluster, 1).transfers, ["started"]);
    assertEquals(coreAt(cluster, successor).role, "leader");
    assertEquals(coreAt(cluster, successor).commit, COMMIT_AFTER_TRANSFER);
  });

  Deno.test(`a leader refuses proposals during a transfer to ${name}`, () => {
    const cluster = startLedByNode1("1 2 3");
    proposeAt(cluster, 1, PROPOSALS);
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
  proposeAt(cluster, 1, PROPOSALS);
  deliverAll(cluster);

  stepCore(cluster, 1, { kind: "transfer", target: 3 });
  deliverAll(cluster);
  assertEquals(cluster.sent.some(({ kind }) => kind === "timeout_now"), false);

  healCluster(cluster);
  // No follower's own timer can have expired yet.
  elapse(cluster, ELECTION_TIMEOUT_MS / 2);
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
  elapse(cluster, ELECTION_TIMEOUT_MS + 2 * HEARTBEAT_INTERVAL_MS);
  assertEquals(coreNode(cluster, 1).transfers, ["started", "failed"]);

  proposeAt(cluster, 1);
  deliverAll(cluster);

  assertEquals(coreNode(cluster, 1).refused, []);
  assertEquals(coreAt(cluster, 1).commit, 3, "the first two entries and the proposal");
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

  // For more than two election timeouts, node 2 asks for a transfer well before the previous one would expire.
  for (let attempt = 0; attempt < 8; attempt++) {
    stepCore(cluster, 2, { kind: "campaign" });
    deliverAll(cluster);
    elapse(cluster, 0.3 * ELECTION_TIMEOUT_MS);
  }

  assert(coreNode(cluster, 1).transfers.includes("failed"));
});

function timeoutNow({ from, to, term }: { from: number; to: number; term: number }): Message {
  return testMessage(from, to, term, { kind: "timeout_now" });
}

Deno.test("a follower ignores timeout_now of an earlier term", () => {
  const cluster = startLedByNode1("1 2 3l");
  const { term } = coreAt(cluster, 1);

  deliverOne(cluster, timeoutNow({ from: 1, to: 2, term: term - 1 }));
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).role, "follower");
  assertEquals(coreAt(cluster, 1).term, term);
});

Deno.test("a learner ignores timeout_now", () => {
  const cluster = startLedByNode1("1 2 3l");
  const { term } = coreAt(cluster, 1);

  deliverOne(cluster, timeoutNow({ from: 1, to: 3, term }));
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 3).role, "follower");
  assertEquals(coreAt(cluster, 1).term, term);
});

Deno.test("a witness transfers leadership away even under load", () => {
  const cluster = startCores("1w 2 3");
  dropTimeoutNow(cluster);
  const witness = electNode(cluster, 1);
  healCluster(cluster);

  // This outlasts the ten election timeouts that a witness waits between attempts. Whenever its timer fires, the others
  // lack its latest proposal.
  const stepMs = HEARTBEAT_INTERVAL_MS / 2;
  for (let elapsedMs = 0; elapsedMs < 12 * ELECTION_TIMEOUT_MS; elapsedMs += stepMs) {
    proposeAt(cluster, 1);
    cluster.nowMs += stepMs;
    stepCore(cluster, 1, { kind: "tick" });
    deliverAll(cluster);
  }

  assertEquals(witness.role, "follower");
});

Deno.test("a witness accepts proposals between attempts to transfer leadership", () => {
  const cluster = startCores("1w 2 3");
  dropTimeoutNow(cluster);
  const witness = electNode(cluster, 1);
  const proposed = 4 * ELECTION_TIMEOUT_MS / HEARTBEAT_INTERVAL_MS;

  for (let count = 0; count < proposed; count++) {
    elapse(cluster, HEARTBEAT_INTERVAL_MS);
    proposeAt(cluster, 1);
    deliverAll(cluster);
  }

  const accepted = proposed - coreNode(cluster, 1).refused.length;
  assertEquals(witness.role, "leader");
  // Each attempt blocks proposals for an election timeout, so attempts without a pause would let almost none through.
  assertGreaterOrEqual(accepted, proposed / 4);
});
