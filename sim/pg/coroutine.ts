import type { ClusterCommand } from "../../pg/cluster/mod.ts";
import { patchSaved, type Saved } from "../../pg/policy/mod.ts";
import { between } from "../mod.ts";
import { checkSaved } from "./checks_local.ts";
import { propose } from "./consensus.ts";
import type { Agent, PgNode, PgProcess, PgSim } from "./node.ts";

/** A coroutine in virtual time. It yields delays in milliseconds, and the agent may crash at any yield. */
export type Work<T = void> = Generator<number, T, void>;

/** Thrown when a step fails. The agent counts the failure and plans again. */
export class StepFailed extends Error {
  override readonly name = "StepFailed";
}

/** The simulation, node and agent that run a step. */
export interface Doer {
  readonly sim: PgSim;
  readonly node: PgNode;
  readonly agent: Agent;
}

/** The default timeout of a wait within a step. */
export const DEADLINE_MS = 4000;

/** Waits until a condition holds. The step fails on timeout. */
export function* until(
  { sim }: Doer,
  holds: () => boolean,
  what: string,
  deadlineMs: number = DEADLINE_MS,
): Work {
  const endMs = sim.world.nowMs + deadlineMs;
  while (!holds()) {
    if (sim.world.nowMs > endMs) throw new StepFailed(`${what} took too long`);
    yield 2;
  }
}

/** Saves and syncs the agent's durable state (R12, R15). */
export function* save({ sim, node }: Doer, patch: Partial<Saved>): Work {
  const { world } = sim;
  const hungMs = Math.max(0, node.diskHungUntilMs - world.nowMs);
  yield hungMs + between(world, 0.2, 4);
  const next = patchSaved(node.saved, patch);
  checkSaved(node, next);
  node.saved = next;
}

/** Returns the running server, or fails the step. */
export function serverOf({ node }: Doer): PgProcess {
  const { proc } = node;
  if (!proc?.hasPostmaster) throw new StepFailed("PostgreSQL does not run");
  return proc;
}

/** Proposes a command and waits until this node has applied it. */
export function* commitCommand(doer: Doer, command: ClusterCommand): Work {
  const { sim, node, agent } = doer;
  let answer: number | null | undefined;
  propose(sim, node, command, (index) => {
    answer = index;
  });
  yield* until(doer, () => answer !== undefined, `Committing ${command.type}`);
  const index = answer ?? null;
  if (index === null) throw new StepFailed(`${command.type} got no answer`);
  yield* until(doer, () => agent.applied >= index, "Applying it");
  const result = sim.consensus.results[index - 1];
  if (result?.kind === "refused") throw new StepFailed(result.why);
}
