import { assertEquals } from "@std/assert";
import { applyTo } from "../../tests/kits/server/node_kit.ts";
import { STATE_PARTS } from "../node.ts";
import { NodeMachine } from "../platform/state/machine.ts";
import { SCHEDULE, type ScheduleCommand } from "./schedule.ts";

/** Applies a command, and returns "done" or "conflict". */
function apply(machine: NodeMachine, command: ScheduleCommand): string {
  return applyTo(machine, SCHEDULE, command).kind;
}

/** The command that schedules a switchover for `atMs`, or for now if that is null. */
function add(atMs: number | null): ScheduleCommand {
  return {
    type: "add",
    request: { action: { kind: "switchover", target: null, from: null }, atMs, createdAtMs: 0, author: "" },
  };
}

Deno.test("the schedule rejects the second of two conflicting commands", () => {
  const start: ScheduleCommand = { type: "update", id: 1, revision: 0, progress: { state: "running" } };
  const cancel: ScheduleCommand = { type: "cancel", id: 1, atMs: 0 };
  const conflictingPairs = [[start, cancel], [cancel, start], [start, start], [start, add(null)], [
    add(null),
    add(null),
  ]];

  for (const pair of conflictingPairs) {
    const machine = new NodeMachine(STATE_PARTS);
    // The first command creates job 1.
    const results = [add(5), ...pair].map((command) => apply(machine, command));
    assertEquals(results, ["done", "done", "conflict"]);
  }
});

Deno.test("the schedule is bounded, keeps its oldest waiting job, and survives a snapshot", () => {
  const machine = new NodeMachine(STATE_PARTS);
  // Try to add 99 jobs, and cancel the 2nd to the 49th. A job's ID is the index of its log entry.
  for (let atMs = 1; atMs < 100; atMs++) {
    apply(machine, add(atMs));
    if (atMs > 1 && atMs < 50) {
      apply(machine, { type: "cancel", id: machine.getLastAppliedIndex(), atMs });
    }
  }

  // At most 20 waiting and 20 finished jobs are kept.
  const jobs = machine.get(SCHEDULE);
  assertEquals(jobs.length, 40);
  assertEquals(jobs[0]?.id, 1);

  const restored = new NodeMachine(STATE_PARTS);
  const index = machine.getLastAppliedIndex();
  const restore = restored.restoreFromSnapshot(index);
  for (const piece of machine.createSnapshot(index)) restore.piece(piece);
  restore.done();
  assertEquals(restored.get(SCHEDULE), machine.get(SCHEDULE));
});
