import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { type ClusterCommand, patchMember } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { Jobs } from "./jobs.ts";
import { MemberDuties } from "./membership.ts";
import type { ServerControl, ServerParts } from "./server.ts";

Deno.test("a reinit ends when its node becomes the primary, so that no later demotion discards the copy", async () => {
  const task = { number: 1, kind: "reinit", inPlace: false, atMs: 0, outcome: null } as const;
  const state = patchMember(openState(), 2, { ...present(openState().members.get(2), "node 2"), task });
  const outcomes: boolean[] = [];
  const propose = (command: ClusterCommand): unknown =>
    command.type === "fulfil" && outcomes.push(command.outcome.done);
  const world = {
    state,
    saved: {},
    server: { kind: "standby" },
    nowMs: 0,
    options: { id: 2 },
    ports: { wallMs: () => 0, propose },
    waker: { wake: () => {} },
    log: () => {},
  };
  const ctx = world as unknown as Context;
  const server = {} as ServerControl;
  const jobs = new Jobs(ctx, server);
  const duties = new MemberDuties({ ctx } as ServerParts, server, jobs);
  await duties.runTask(task);
  assertEquals([jobs.mustClone, outcomes], [true, []]);

  world.server.kind = "primary";
  await duties.runTask(task);

  assertEquals([jobs.mustClone, outcomes], [false, [false]]);
});

for (
  const [when, hba, elapsedMs] of [["it accepts connections", "open", 1], [
    "its wait has timed out",
    "closed",
    60_000,
  ]] as const
) {
  Deno.test(`the restart of a standby is done only when ${when}`, async () => {
    const task = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;
    const proposed: string[] = [];
    const world = {
      state: patchMember(openState(), 2, { ...present(openState().members.get(2), "node 2"), task }),
      isUp: true,
      view: { rendered: { hba: "closed" } },
      nowMs: 0,
      options: { id: 2 },
      ports: { propose: ({ type }: ClusterCommand) => proposed.push(type) },
    };
    const duties = new MemberDuties({ ctx: world } as unknown as ServerParts, {} as ServerControl, {} as Jobs);
    duties.startedTask = task.number;
    await duties.runTask(task);
    assertEquals(proposed, []);

    world.view.rendered.hba = hba;
    world.nowMs = elapsedMs;
    await duties.runTask(task);

    assertEquals(proposed, ["fulfil"]);
  });
}
