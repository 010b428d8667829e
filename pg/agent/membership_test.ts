import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import { openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { type ClusterCommand, patchMember } from "../cluster/mod.ts";
import type { Context } from "./context.ts";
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
