import { assertEquals } from "@std/assert";
import { applyTo } from "../../tests/kits/server/node_kit.ts";
import { STATE_PARTS } from "../node.ts";
import { NodeMachine } from "../platform/state/machine.ts";
import { SCHEDULE, type ScheduleCommand } from "./schedule.ts";

function apply(machine: NodeMachine, command: ScheduleCommand): string {
  return applyTo(machine, SCHEDULE, command).kind;
}

function add(atMs: number | null): ScheduleCommand {
  return {
    type: "add",
    request: { action: { kind: "switchover", target: null, from: null }, atMs, createdAtMs: 0, author: "" },
  };
}

Deno.test("of two requests that race for a job, the second is refused", () => {
  const start: ScheduleCommand = { type: "update", id: 1, revision: 0, progress: { state: "running" } };
  const cancel: ScheduleCommand = { type: "cancel", id: 1, atMs: 0 };
  for (const pair of [[start, cancel], [cancel, start], [start, start], [start, add(null)], [add(null), add(null)]]) {
    const machine = new NodeMachine(STATE_PARTS);
    assertEquals([add(5), ...pair].map((one) => apply(machine, one)), ["done", "done", "conflict"]);
  }
});

Deno.test("the schedule is bounded, forgets no waiting job, and survives a snapshot", () => {
  const machine = new NodeMachine(STATE_PARTS);
  for (let atMs = 1; atMs < 100; atMs++) {
    apply(machine, add(atMs));
    if (atMs > 1 && atMs < 50) {
      apply(machine, { type: "cancel", id: machine.getLastAppliedIndex(), atMs });
    }
  }
  assertEquals([machine.get(SCHEDULE).length, machine.get(SCHEDULE)[0]?.id], [40, 1]);
  const copy = new NodeMachine(STATE_PARTS);
  const index = machine.getLastAppliedIndex();
  const restore = copy.restoreFromSnapshot(index);
  for (const piece of machine.createSnapshot(index)) restore.piece(piece);
  restore.done();
  assertEquals(copy.get(SCHEDULE), machine.get(SCHEDULE));
});
