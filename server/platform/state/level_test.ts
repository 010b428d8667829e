// A feature level says which log entries a cluster may write, so that nodes of different releases can run together.
import { assertEquals, assertMatch, assertRejects, assertThrows } from "@std/assert";
import type { RaftOperation, RaftServer } from "../../../raft/mod.ts";
import { applyTo } from "../../../tests/kits/server/node_kit.ts";
import { NEWEST_LEVEL, whyUnfit } from "./level.ts";
import { LEVEL, NodeMachine, valuePart } from "./machine.ts";
import { MEMBER_TABLE } from "./member_table.ts";
import { proposerOf } from "./propose.ts";

const UNSUPPORTED_STATE = "requires pgraft 7.0.0";

const FUTURE_LEVEL = { level: NEWEST_LEVEL.level + 1, since: "7.0.0" };
/** A part of the replicated state whose negative steps need a level that this release does not have. */
const COUNTER = valuePart<number, number, null>({
  id: 100,
  name: "counter",
  empty: 0,
  levelOf: (step) => step < 0 ? FUTURE_LEVEL.level : 1,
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

Deno.test("whyUnfit() accepts a level in the build's range or none, and explains the others", () => {
  const reasonAt = (level: number): string => whyUnfit({ min: 2, max: 3 }, { level, since: "0.9.0" }) ?? "fits";

  assertEquals([0, 2, 3].map(reasonAt), ["fits", "fits", "fits"]);
  assertMatch(reasonAt(1), /reinstall the previous version, and run pgraft ctl upgrade level/);
  assertMatch(reasonAt(4), /requires pgraft 0\.9\.0 or later/);
});

Deno.test("a new cluster gets the level of the node that bootstraps it, and a newer node does not raise it", async () => {
  const machine = new NodeMachine([COUNTER]);
  await proposerOf(groupOf(machine), machine).propose(COUNTER, 1);
  applyTo(machine, LEVEL, { ...FUTURE_LEVEL, isFirst: true });

  assertEquals([machine.get(LEVEL), machine.get(COUNTER)], [NEWEST_LEVEL, 1]);
});

Deno.test("a command that needs a higher level is rejected, naming the node to upgrade", async () => {
  const machine = new NodeMachine([MEMBER_TABLE, COUNTER]);
  const proposer = proposerOf(groupOf(machine), machine);
  for (const [id, maxLevel] of [[1, FUTURE_LEVEL.level], [2, NEWEST_LEVEL.level]] as const) {
    await proposer.propose(MEMBER_TABLE, { id, name: `db${id}`, api: "", kind: "witness", version: "", maxLevel });
  }

  await assertRejects(() => proposer.propose(COUNTER, -1), Error, "upgrade pgraft on db2, and run");
  assertEquals(machine.get(COUNTER), 0);
});

Deno.test("a log entry or snapshot of a higher level fails with the version that it requires", () => {
  const machine = new NodeMachine([]);
  assertThrows(() => applyTo(machine, LEVEL, FUTURE_LEVEL), Error, UNSUPPORTED_STATE);

  const [piece = new Uint8Array()] = LEVEL.snapshot(FUTURE_LEVEL, 1);
  assertThrows(
    () => machine.restoreFromSnapshot(1).piece(Uint8Array.of(LEVEL.id, ...piece)),
    Error,
    UNSUPPORTED_STATE,
  );
});

Deno.test("a snapshot omits parts above the cluster's level, so older and newer builds can exchange it", () => {
  const [older, newer] = [new NodeMachine([]), new NodeMachine([{ ...COUNTER, level: FUTURE_LEVEL.level }])];
  applyTo(newer, LEVEL, NEWEST_LEVEL);

  for (const [from, to] of [[newer, older], [older, newer]] as const) {
    const restore = to.restoreFromSnapshot(1);
    for (const piece of from.createSnapshot(1)) restore.piece(piece);
    restore.done();
  }
  assertEquals([older.level, newer.get(COUNTER)], [NEWEST_LEVEL.level, 0]);
});
