// Tests the replicated list of scheduled jobs. A job's ID is the index of the log entry that added it.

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
function add({ atMs }: { atMs: number | null }): ScheduleCommand {
  return {
    type: "add",
    request: { action: { kind: "switchover", target: null, from: null }, atMs, createdAtMs: 0, author: "" },
  };
}

/** Like every update, it applies only if the job is still at the given revision. A new job has revision 0. */
const START_JOB_1: ScheduleCommand = { type: "update", id: 1, revision: 0, progress: { state: "running" } };
const CANCEL_JOB_1: ScheduleCommand = { type: "cancel", id: 1, atMs: 0 };
const ADD_IMMEDIATE_JOB = add({ atMs: null });

const CONFLICTS = [
  { name: "a switchover that has started cannot be cancelled", first: START_JOB_1, second: CANCEL_JOB_1 },
  { name: "a job that was cancelled cannot start", first: CANCEL_JOB_1, second: START_JOB_1 },
  { name: "a job cannot start twice", first: START_JOB_1, second: START_JOB_1 },
  { name: "an immediate job cannot be added while a job runs", first: START_JOB_1, second: ADD_IMMEDIATE_JOB },
  { name: "an immediate job cannot be added while another waits", first: ADD_IMMEDIATE_JOB, second: ADD_IMMEDIATE_JOB },
];

for (const { name, first, second } of CONFLICTS) {
  Deno.test(name, () => {
    const machine = new NodeMachine(STATE_PARTS);
    const addJob1 = add({ atMs: 5 });
    assertEquals(apply(machine, addJob1), "done");
    assertEquals(apply(machine, first), "done");

    const result = apply(machine, second);

    assertEquals(result, "conflict");
  });
}

/**
 * A schedule that was offered more than its 20 jobs of each kind: job 1, then 48 jobs that were cancelled at once, and
 * then 50 more. Each has its own start time, because two jobs may not share one.
 */
function overfilledSchedule(): NodeMachine {
  const machine = new NodeMachine(STATE_PARTS);
  apply(machine, add({ atMs: 1 }));
  for (let atMs = 2; atMs < 50; atMs++) {
    apply(machine, add({ atMs }));
    apply(machine, { type: "cancel", id: machine.getLastAppliedIndex(), atMs });
  }
  for (let atMs = 50; atMs < 100; atMs++) apply(machine, add({ atMs }));
  return machine;
}

Deno.test("the schedule holds at most 20 waiting and 20 ended jobs", () => {
  const jobs = overfilledSchedule().get(SCHEDULE);

  assertEquals(jobs.filter(({ state }) => state === "waiting").length, 20);
  assertEquals(jobs.filter(({ state }) => state !== "waiting").length, 20);
});

Deno.test("a full schedule keeps its oldest waiting job", () => {
  const [oldest] = overfilledSchedule().get(SCHEDULE);

  assertEquals(oldest?.id, 1);
});

Deno.test("the schedule survives a snapshot", () => {
  const original = overfilledSchedule();
  const index = original.getLastAppliedIndex();
  const restored = new NodeMachine(STATE_PARTS);

  const restoring = restored.restoreFromSnapshot(index);
  for (const piece of original.createSnapshot(index)) restoring.piece(piece);
  restoring.done();

  assertEquals(restored.get(SCHEDULE), original.get(SCHEDULE));
});
