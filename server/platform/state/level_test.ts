// A feature level says which log entries a cluster may write, so that nodes of different releases can run together.
// NEWEST_LEVEL is the highest that this build supports. The replicated state (a NodeMachine) consists of parts, and the
// part LEVEL holds the cluster's level.
import { assertEquals, assertMatch, assertRejects, assertThrows } from "@std/assert";
import type { RaftOperation, RaftServer } from "../../../raft/mod.ts";
import { applyTo } from "../../../tests/kits/server/node_kit.ts";
import { NEWEST_LEVEL, whyUnfit } from "./level.ts";
import { LEVEL, NodeMachine, valuePart } from "./machine.ts";
import { MEMBER_TABLE } from "./member_table.ts";
import { type Proposer, proposerOf } from "./propose.ts";

/** The next level, and the release that introduces it. */
const FUTURE_LEVEL = { level: NEWEST_LEVEL.level + 1, since: "7.0.0" };
/** A part of the replicated state whose negative steps need a level that this release does not have. */
const COUNTER = valuePart<number, number, null>({
  id: 100,
  name: "counter",
  empty: 0,
  levelOf: (step) => step < 0 ? FUTURE_LEVEL.level : 1,
  apply: (count, step) => ({ state: count + step, result: null }),
});

/** Proposes to a stub of a Raft group, which has the members 1 and 2, and applies each entry to `machine` at once. */
function createProposer(machine: NodeMachine): Proposer {
  const raft = {
    proposeOperation: (operation: RaftOperation) =>
      Promise.resolve({ result: machine.applyOperation(operation, machine.getLastAppliedIndex() + 1) }),
    status: () => ({ members: [{ id: 1 }, { id: 2 }] }),
  };
  return proposerOf(raft as unknown as RaftServer, machine);
}

const SNAPSHOT_INDEX = 1;

function transferSnapshot({ from, to }: { from: NodeMachine; to: NodeMachine }): void {
  const restore = to.restoreFromSnapshot(SNAPSHOT_INDEX);
  for (const piece of from.createSnapshot(SNAPSHOT_INDEX)) restore.piece(piece);
  restore.done();
}

// whyUnfit() takes the range of levels that a build supports, and a cluster's level. It tells why the build cannot run
// in that cluster, or returns null.

Deno.test("whyUnfit() accepts a level in the build's range", () => {
  assertEquals(whyUnfit({ min: 2, max: 3 }, { level: 2, since: "0.9.0" }), null);
  assertEquals(whyUnfit({ min: 2, max: 3 }, { level: 3, since: "0.9.0" }), null);
});

Deno.test("whyUnfit() accepts a new cluster, which has no level yet", () => {
  assertEquals(whyUnfit({ min: 2, max: 3 }, { level: 0, since: "0.9.0" }), null);
});

Deno.test("whyUnfit() tells how to raise a level that is too low", () => {
  const why = whyUnfit({ min: 2, max: 3 }, { level: 1, since: "0.9.0" });

  assertMatch(why ?? "", /reinstall the previous version, and run pgraft ctl upgrade level/);
});

Deno.test("whyUnfit() names the version that a higher level requires", () => {
  const why = whyUnfit({ min: 2, max: 3 }, { level: 4, since: "0.9.0" });

  assertMatch(why ?? "", /requires pgraft 0\.9\.0 or later/);
});

Deno.test("the first proposal gives a new cluster this build's level", async () => {
  const machine = new NodeMachine([COUNTER]);

  await createProposer(machine).propose(COUNTER, 1);

  assertEquals(machine.get(LEVEL), NEWEST_LEVEL);
  assertEquals(machine.get(COUNTER), 1);
});

Deno.test("a newer node's attempt to set the first level does not raise an existing one", async () => {
  const machine = new NodeMachine([COUNTER]);
  await createProposer(machine).propose(COUNTER, 1);

  // The log entry with which that node would give a new cluster its own level.
  applyTo(machine, LEVEL, { ...FUTURE_LEVEL, isFirst: true });

  assertEquals(machine.get(LEVEL), NEWEST_LEVEL);
});

Deno.test("a command that needs a higher level is rejected, naming the node to upgrade", async () => {
  const machine = new NodeMachine([MEMBER_TABLE, COUNTER]);
  const proposer = createProposer(machine);
  const member = { api: "", kind: "witness", version: "" } as const;
  await proposer.propose(MEMBER_TABLE, { ...member, id: 1, name: "db1", maxLevel: FUTURE_LEVEL.level });
  await proposer.propose(MEMBER_TABLE, { ...member, id: 2, name: "db2", maxLevel: NEWEST_LEVEL.level });

  // A negative step needs FUTURE_LEVEL, which only db1 supports.
  await assertRejects(() => proposer.propose(COUNTER, -1), Error, "upgrade pgraft on db2, and run");

  assertEquals(machine.get(COUNTER), 0);
});

Deno.test("a log entry of a higher level fails with the version that it requires", () => {
  const machine = new NodeMachine([]);

  assertThrows(() => applyTo(machine, LEVEL, FUTURE_LEVEL), Error, `requires pgraft ${FUTURE_LEVEL.since}`);
});

Deno.test("a snapshot of a higher level fails with the version that it requires", () => {
  const [encodedLevel = new Uint8Array()] = LEVEL.snapshot(FUTURE_LEVEL, SNAPSHOT_INDEX);
  // Each piece of a snapshot begins with the ID of its part.
  const piece = Uint8Array.of(LEVEL.id, ...encodedLevel);
  const restore = new NodeMachine([]).restoreFromSnapshot(SNAPSHOT_INDEX);

  assertThrows(() => restore.piece(piece), Error, `requires pgraft ${FUTURE_LEVEL.since}`);
});

Deno.test("a snapshot omits parts above the cluster's level, so older and newer builds can exchange it", () => {
  const older = new NodeMachine([]);
  const newer = new NodeMachine([{ ...COUNTER, level: FUTURE_LEVEL.level }]);
  applyTo(newer, LEVEL, NEWEST_LEVEL);

  transferSnapshot({ from: newer, to: older });
  transferSnapshot({ from: older, to: newer });

  assertEquals(older.level, NEWEST_LEVEL.level);
  assertEquals(newer.get(COUNTER), 0);
});
