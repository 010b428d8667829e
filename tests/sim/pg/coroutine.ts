import type { ClusterCommand } from "../../../pg/cluster/mod.ts";
import { type DurableState, patchDurableState } from "../../../pg/policy/mod.ts";
import { randomBetween } from "../raft/mod.ts";
import { checkSaved } from "./checks_local.ts";
import { proposeSimCommand } from "./consensus.ts";
import type { PgProcess, PgSim, SimAgent, SimPgNode } from "./node.ts";

/** A coroutine in virtual time. It yields delays in milliseconds, and the agent may crash at any yield. */
export type SimCoroutine<T = void> = Generator<number, T, void>;

/** Thrown when a step fails. The agent counts the failure and plans again. */
export class StepFailed extends Error {
  override readonly name = "StepFailed";
}

/** The simulation, node and agent that run a step. */
export interface SimStepContext {
  readonly sim: PgSim;
  readonly node: SimPgNode;
  readonly agent: SimAgent;
}

/** The default timeout of a wait within a step. */
export const DEADLINE_MS = 4000;

/** Waits until a condition holds. The step fails on timeout. */
export function* waitInStep(
  { sim }: SimStepContext,
  holds: () => boolean,
  what: string,
  deadlineMs: number = DEADLINE_MS,
): SimCoroutine {
  const endMs = sim.world.nowMs + deadlineMs;
  while (!holds()) {
    if (sim.world.nowMs > endMs) throw new StepFailed(`${what} took too long`);
    yield 2;
  }
}

/** Saves and syncs the agent's durable state (R12, R15). */
export function* saveSimState({ sim, node }: SimStepContext, patch: Partial<DurableState>): SimCoroutine {
  const { world } = sim;
  const hungMs = Math.max(0, node.diskHungUntilMs - world.nowMs);
  yield hungMs + randomBetween(world, 0.2, 4);
  const next = patchDurableState(node.saved, patch);
  checkSaved(node, next);
  node.saved = next;
}

/** Returns the running server, or fails the step. */
export function requireSimServer({ node }: SimStepContext): PgProcess {
  const { proc } = node;
  if (!proc?.hasPostmaster) throw new StepFailed("PostgreSQL does not run");
  return proc;
}

/** Proposes a command and waits until this node has applied it. */
export function* commitCommand(context: SimStepContext, command: ClusterCommand): SimCoroutine {
  const { sim, node, agent } = context;
  let answer: number | null | undefined;
  proposeSimCommand(sim, node, command, (index) => {
    answer = index;
  });
  yield* waitInStep(context, () => answer !== undefined, `Committing ${command.type}`);
  const index = answer ?? null;
  if (index === null) throw new StepFailed(`${command.type} got no answer`);
  yield* waitInStep(context, () => agent.applied >= index, "Applying it");
  const result = sim.consensus.results[index - 1];
  if (result?.kind === "refused") throw new StepFailed(result.why);
}
