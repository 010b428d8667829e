import type { AgentState } from "./agent_state.ts";

/** What is waited for. */
export interface AgentCondition {
  readonly what: string;
  readonly timeoutMs: number;
  readonly everyMs: number;
  holds(): Promise<boolean>;
}

/** Waits for a condition, with a deadline; ends early when the agent stops. */
export async function pollAgentCondition(
  { options, stopping }: AgentState,
  { what, timeoutMs, everyMs, holds }: AgentCondition,
): Promise<void> {
  const { clock } = options;
  const deadlineMs = clock.nowMs() + timeoutMs;
  while (!await holds()) {
    if (stopping.signal.aborted || clock.nowMs() > deadlineMs) {
      throw new Error(`Timed out after ${timeoutMs} ms waiting until ${what}`);
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    clock.after(everyMs, resolve);
    await promise;
  }
}
