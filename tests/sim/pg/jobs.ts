import type { AgentStep } from "../../../pg/policy/mod.ts";
import { chance, randomBetween, traceLine } from "../raft/mod.ts";
import { checkDiscard } from "./checks_local.ts";
import { saveSimState, type SimCoroutine, type SimStepContext, StepFailed } from "./coroutine.ts";
import { isPgLinkUpBothWays } from "./net.ts";
import { acceptsMemberLogin, countSimEvent, isPortOpen, type PgProcess, type SimPgNode } from "./node.ts";
import { runJob } from "./scheduler.ts";
import { performStop } from "./stop.ts";
import { copyWal, createWal, simWalEnd, timelineOf, writeWalRecord } from "./wal.ts";

type JobStep = Extract<AgentStep, { kind: "initialize" | "clone" | "rewind" }>;

/** Starts a background job. The agent's main loop continues. */
export function* performJob(context: SimStepContext, step: JobStep): SimCoroutine {
  const { agent } = context;
  const epoch = step.kind === "initialize" ? 0 : step.epoch;
  agent.job = { kind: step.kind, epoch };
  runJob(context, step.kind, jobOf(context, step));
  yield 1;
}

function jobOf(context: SimStepContext, step: JobStep): SimCoroutine {
  switch (step.kind) {
    case "initialize":
      return initialize(context, step.attempt);
    case "clone":
      return clone(context, step.source);
    case "rewind":
      return rewind(context, step.source);
  }
}

function* initialize(context: SimStepContext, attempt: number): SimCoroutine {
  const { node, sim } = context;
  yield randomBetween(sim.world, 50, 400);
  const { disk } = node;
  disk.wal = createWal();
  disk.roles = new Map();
  disk.systemId = `system-${sim.nextIncarnation}`;
  writeWalRecord(disk.wal, { kind: "init", epoch: 0, bytes: 100 });
  disk.knownTimeline = 1;
  yield* saveSimState(context, { incarnation: sim.nextIncarnation++, epoch: 0, founding: attempt });
  disk.kind = "present";
}

/** Returns the source of a clone or rewind, which must be the primary of the job's epoch. */
function sourceOf(
  { sim, node, agent }: SimStepContext,
  id: number,
): { readonly source: SimPgNode; readonly server: PgProcess } {
  const source = sim.nodes.get(id);
  const server = source?.proc;
  if (!source || !server?.hasPostmaster || server.mode !== "primary") {
    throw new StepFailed(`Node ${id} is no primary`);
  }
  if (server.epoch !== agent.job?.epoch) {
    throw new StepFailed(`Node ${id} is not the primary of that epoch`);
  }
  if (!isPgLinkUpBothWays(sim.net, node.id, id) || !isPortOpen(sim, source)) {
    throw new StepFailed(`Node ${id} is not reached`);
  }
  if (!acceptsMemberLogin(source, node.id)) {
    throw new StepFailed(`Node ${id} does not let it in`);
  }
  return { source, server };
}

function* clone(context: SimStepContext, from: number): SimCoroutine {
  const { node, sim, agent } = context;
  const { disk } = node;
  sourceOf(context, from);
  yield* performStop(context, "immediate");
  if (node.proc) throw new StepFailed("PostgreSQL does not end");
  const { source, server } = sourceOf(context, from);
  yield 1;
  disk.marker = "clone";
  yield randomBetween(sim.world, 50, 700);
  if (source.proc !== server) throw new StepFailed("The source has stopped");
  checkDiscard(sim, node, "clones over");
  yield randomBetween(sim.world, 1, 50);
  sourceOf(context, from);
  if (source.proc !== server) throw new StepFailed("The source has stopped");
  disk.kind = "present";
  disk.systemId = source.disk.systemId;
  disk.wal = copyWal(source.disk.wal);
  disk.roles = source.disk.roles;
  disk.knownTimeline = timelineOf(disk.wal);
  disk.shutdownLsn = null;
  disk.consistentLsn = 0;
  disk.oldestLsn = source.disk.oldestLsn;
  disk.isDamaged = false;
  const incarnation = sim.nextIncarnation++;
  yield* saveSimState(context, { incarnation, epoch: agent.job?.epoch ?? 0, upstream: null, rewound: 0, founding: 0 });
  yield 1;
  disk.marker = null;
  agent.rendered = { hba: null, rule: null, upstream: null };
  countSimEvent(sim, "clones");
  traceLine(sim.world, () => `${node.id} is a clone of ${from}: ${incarnation}`);
}

/** Rewinds a stopped server. A marker is set while the directory is inconsistent (R29). */
function* rewind(context: SimStepContext, from: number): SimCoroutine {
  const { node, sim, agent } = context;
  const { disk } = node;
  yield* performStop(context, "fast");
  if (node.proc) throw new StepFailed("PostgreSQL does not end");
  const epoch = agent.job?.epoch ?? 0;
  const { source, server } = sourceOf(context, from);
  yield 2;
  disk.shutdownLsn = null;
  disk.marker = "rewind";
  if (chance(sim.world, sim.rewindFailure)) {
    yield 50;
    agent.rewindFailed = epoch;
    throw new StepFailed("pg_rewind gave up");
  }
  yield randomBetween(sim.world, 20, 300);
  if (source.proc !== server) throw new StepFailed("The source has stopped");
  checkDiscard(sim, node, "rewinds over");
  disk.wal = copyWal(source.disk.wal);
  disk.roles = source.disk.roles;
  yield randomBetween(sim.world, 0, 50);
  if (source.proc !== server) throw new StepFailed("The source has stopped");
  disk.consistentLsn = simWalEnd(source.disk.wal);
  disk.oldestLsn = source.disk.oldestLsn;
  disk.knownTimeline = timelineOf(disk.wal);
  yield* saveSimState(context, { epoch, upstream: null, rewound: epoch });
  yield 2;
  disk.marker = null;
  agent.rendered = { hba: null, rule: null, upstream: null };
  countSimEvent(sim, "rewinds");
  traceLine(sim.world, () => `${node.id} is rewound to ${from}`);
}
