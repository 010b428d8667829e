import { assertEquals, assertMatch, assertRejects, assertThrows } from "@std/assert";
import type { RaftOperation, RaftServer } from "../../../raft/mod.ts";
import { applyTo } from "../../../tests/kits/server/node_kit.ts";
import { NEWEST_LEVEL, whyUnfit } from "./level.ts";
import { LEVEL, NodeMachine, valuePart } from "./machine.ts";
import { MEMBER_TABLE } from "./member_table.ts";
import { proposerOf } from "./propose.ts";

const UNSUPPORTED_STATE = "requires pgraft 7.0.0";

const LATER = { level: NEWEST_LEVEL.level + 1, since: "7.0.0" };
const COUNTER = valuePart<number, number, null>({
  id: 100,
  name: "counter",
  empty: 0,
  levelOf: (step) => step < 0 ? LATER.level : 1,
  apply: (count, step) => ({ state: count + step, result: null }),
});

/** A group of nodes 1 and 2 that commits at once. */
function groupOf(machine: NodeMachine): RaftServer {
  return {
    proposeOperation: (operation: RaftOperation) =>
      Promise.resolve({ result: machine.applyOperation(operation, machine.getLastAppliedIndex() + 1) }),
    status: () => ({ members: [{ id: 1 }, { id: 2 }] }),
  } as unknown as RaftServer;
}

Deno.test("a build runs at the levels of its range, and in a cluster that has none yet", () => {
  const why = (level: number): string => whyUnfit({ min: 2, max: 3 }, { level, since: "0.9.0" }) ?? "fits";
  assertEquals([0, 2, 3].map(why), ["fits", "fits", "fits"]);
  assertMatch(why(1), /reinstall the previous version, and run pgraft ctl upgrade level/);
  assertMatch(why(4), /requires pgraft 0\.9\.0 or later/);
});

Deno.test("a new cluster gets the founder's level, which a newer node does not raise by joining", async () => {
  const machine = new NodeMachine([COUNTER]);
  await proposerOf(groupOf(machine), machine).propose(COUNTER, 1);
  applyTo(machine, LEVEL, { ...LATER, isFirst: true });
  assertEquals([machine.get(LEVEL), machine.get(COUNTER)], [NEWEST_LEVEL, 1]);
});

Deno.test("a command of a higher level is not proposed, and its refusal names the member that is behind", async () => {
  const machine = new NodeMachine([MEMBER_TABLE, COUNTER]);
  const proposer = proposerOf(groupOf(machine), machine);
  for (const [id, maxLevel] of [[1, LATER.level], [2, NEWEST_LEVEL.level]] as const) {
    await proposer.propose(MEMBER_TABLE, { id, name: `db${id}`, api: "", kind: "witness", version: "", maxLevel });
  }
  await assertRejects(() => proposer.propose(COUNTER, -1), Error, "upgrade pgraft on db2, and run");
  assertEquals(machine.get(COUNTER), 0);
});

Deno.test("a build stops at a log entry or a snapshot of a higher level, and names the version", () => {
  const machine = new NodeMachine([]);
  assertThrows(() => applyTo(machine, LEVEL, LATER), Error, UNSUPPORTED_STATE);
  const [piece = new Uint8Array()] = LEVEL.snapshot(LATER, 1);
  assertThrows(
    () => machine.restoreFromSnapshot(1).piece(Uint8Array.of(LEVEL.id, ...piece)),
    Error,
    UNSUPPORTED_STATE,
  );
});

Deno.test("a snapshot has no part of a higher level, and a build that knows the part restores it", () => {
  const [older, newer] = [new NodeMachine([]), new NodeMachine([{ ...COUNTER, level: LATER.level }])];
  applyTo(newer, LEVEL, NEWEST_LEVEL);
  for (const [from, to] of [[newer, older], [older, newer]] as const) {
    const restore = to.restoreFromSnapshot(1);
    for (const piece of from.createSnapshot(1)) restore.piece(piece);
    restore.done();
  }
  assertEquals([older.level, newer.get(COUNTER)], [NEWEST_LEVEL.level, 0]);
});
