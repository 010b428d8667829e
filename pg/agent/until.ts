import { pollUntil } from "../../base/mod.ts";
import type { AgentContext } from "./agent_context.ts";

/** What is waited for. */
export interface AgentCondition {
  readonly what: string;
  readonly timeoutMs: number;
  readonly everyMs: number;
  holds(): Promise<boolean>;
}

/** Waits for a condition, with a deadline; ends early when the agent stops. */
export async function pollAgentCondition(
  { options, stopping }: AgentContext,
  { what, timeoutMs, everyMs, holds }: AgentCondition,
): Promise<void> {
  const { clock } = options;
  const limits = { clock, timeoutMs, everyMs, signal: stopping.signal };
  if (await pollUntil(async () => await holds() || null, limits)) return;
  throw new Error(`Timed out after ${timeoutMs} ms waiting until ${what}`);
}
