import { schedule, traceLine } from "../raft/mod.ts";
import { type SimCoroutine, type SimStepContext, StepFailed } from "./coroutine.ts";
import { countSimEvent, isFrozen, type PgSim, type SimAgent, type SimPgNode } from "./node.ts";

/** Runs a coroutine until its agent dies, pausing it while the node is frozen. */
export function runCoroutine(
  { sim, node, agent }: SimStepContext,
  work: SimCoroutine,
  failed: (error: StepFailed) => void = () => {},
): void {
  const { world } = sim;
  const next = (): void => {
    if (node.agent !== agent) return;
    if (isFrozen(sim, node)) {
      schedule(world, node.frozenUntilMs - world.nowMs + 0.01, next);
      return;
    }
    try {
      const { done, value } = work.next();
      if (!done) schedule(world, Math.max(0.01, value), next);
    } catch (error) {
      if (!(error instanceof StepFailed)) throw error;
      failed(error);
    }
  };
  schedule(world, 0.01, next);
}

/** Runs a job in the background. */
export function runJob(context: SimStepContext, kind: string, work: SimCoroutine): void {
  const { agent, sim, node } = context;
  const whole = function* (): SimCoroutine {
    yield* withCrashPoint(context, kind, work);
    agent.job = null;
    agent.failures = 0;
  };
  runCoroutine(context, whole(), (error) => {
    agent.job = null;
    noteFailure(sim, node, agent, kind, error);
  });
}

/** Records a failed step. */
export function noteFailure(
  { world }: PgSim,
  { id }: SimPgNode,
  agent: SimAgent,
  kind: string,
  error: StepFailed,
): void {
  agent.failures = agent.failedKind === kind ? agent.failures + 1 : 1;
  agent.failedKind = kind;
  agent.failure = error.message;
  traceLine(world, () => `${id} ${kind} fails: ${error.message}`);
}

/** Runs a step, and crashes the agent midway if a crash is pending for this kind of step. */
export function* withCrashPoint(context: SimStepContext, kind: string, work: SimCoroutine): SimCoroutine {
  const { sim, node } = context;
  let turns = 0;
  for (;;) {
    const { crashPoint } = sim;
    if (crashPoint?.kind === kind && crashPoint.after === turns) {
      sim.crashPoint = null;
      countSimEvent(sim, `ambush: ${kind}`);
      crashPoint.strike(node);
      yield 1;
    }
    const { done, value } = work.next();
    if (done) return;
    turns += 1;
    yield value;
  }
}
