import type { AgentContext } from "./agent_context.ts";

/** The last barrier (R20). */
export interface WithBarrier extends AgentContext {
  readonly barrier: {
    /** The sync rule whose barrier has passed since PostgreSQL started or closed; 0 for none. */
    rule: number;
    passedAtMs: number;
  };
}

/** Creates `agent.barrier`. */
export function createBarrierPart(): WithBarrier["barrier"] {
  return { rule: 0, passedAtMs: 0 };
}

/** Records that k standbys of a rule hold the barrier commit. */
export function recordBarrier(
  { barrier, options }: WithBarrier,
  rule: number,
): void {
  barrier.rule = rule;
  barrier.passedAtMs = options.clock.nowMs();
}

/** Requires a new barrier before the primary opens again. */
export function forgetBarrier({ barrier }: WithBarrier): void {
  barrier.rule = 0;
}
