// Tests how an agent runs an operator's reinit and restart, with a fake context. A "fulfil" command ends a task.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { type ClusterCommand, patchMember } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { type JobParts, Jobs } from "./jobs.ts";
import { RejoinTracker } from "./rejoin_state.ts";
import { OperatorTasks, type TaskParts } from "./tasks.ts";

Deno.test("a reinit fails when its node becomes the primary, so that no later demotion discards its data", async () => {
  const task = { number: 1, kind: "reinit", inPlace: false, atMs: 0, outcome: null } as const;
  const state = patchMember(openState(), 2, { ...present(openState().members.get(2), "node 2"), task });
  const outcomes: boolean[] = [];
  const propose = (command: ClusterCommand): unknown =>
    command.type === "fulfil" && outcomes.push(command.outcome.done);
  const fakeContext = {
    state,
    saved: {},
    server: { kind: "standby" },
    nowMs: 0,
    options: { id: 2 },
    ports: { wallMs: () => 0, propose },
    waker: { wake: () => {} },
    log: () => {},
  };
  const ctx = fakeContext as unknown as Context;
  const jobs = new Jobs(ctx, new RejoinTracker(ctx), {} as JobParts);
  const tasks = new OperatorTasks(ctx, { jobs } as TaskParts);
  await tasks.runTask(task);

  assertEquals([jobs.mustClone, outcomes], [true, []]);

  fakeContext.server.kind = "primary";
  await tasks.runTask(task);

  assertEquals([jobs.mustClone, outcomes], [false, [false]]);
});

const RESTART_ENDINGS = [
  { when: "it accepts connections", hba: "open", elapsedMs: 1 },
  { when: "its wait has timed out", hba: "closed", elapsedMs: 60_000 },
] as const;

for (const { when, hba, elapsedMs } of RESTART_ENDINGS) {
  Deno.test(`the restart of a standby is done only when ${when}`, async () => {
    const task = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;
    const proposed: string[] = [];
    const fakeContext = {
      state: patchMember(openState(), 2, { ...present(openState().members.get(2), "node 2"), task }),
      isUp: true,
      view: { rendered: { hba: "closed" } },
      nowMs: 0,
      options: { id: 2 },
      ports: {
        propose: ({ type }: ClusterCommand) => proposed.push(type),
        wallMs: () => 0,
        areSessionsHeld: () => true,
      },
      saved: {},
      waker: { wake: () => {} },
      log: () => {},
    };
    const parts = { jobs: { cancelClone: () => {} }, starts: { forgetCrashes: () => {} }, server: { stop: () => {} } };
    const tasks = new OperatorTasks(fakeContext as unknown as Context, parts as unknown as TaskParts);
    await tasks.runTask(task);

    assertEquals(tasks.startedTask, task.number);

    await tasks.runTask(task);
    assertEquals(proposed, []);

    fakeContext.view.rendered.hba = hba;
    fakeContext.nowMs = elapsedMs;
    await tasks.runTask(task);

    assertEquals(proposed, ["fulfil"]);
  });
}
