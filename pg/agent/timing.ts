import { pollUntil } from "../../base/mod.ts";
import type { ClusterState } from "../cluster/mod.ts";
import type { LocalView, ServerView } from "../policy/mod.ts";
import type { AgentContext } from "./ports.ts";

/** How long a late report is remembered. */
const REMEMBERED_MS = 10_000;
/** The value before the first report. */
export const PUNCTUAL: Lateness = {
  reportedAtMs: Infinity,
  worstMs: 0,
  worstAtMs: -Infinity,
};

/** Conditions whose duration the policy needs. */
export interface WithSince extends AgentContext {
  readonly since: {
    phase: Since<string>;
    /** The newest sync rule's number. */
    rule: Since<number>;
    /** The phase, the server's state and its replay LSN together. */
    progress: Since<string>;
    /** Whether this node has failed as primary. */
    lost: Since<boolean>;
  };
}

/** Creates `agent.since`. */
export function createSincePart(sinceMs: number): WithSince["since"] {
  return {
    phase: { value: "", sinceMs },
    rule: { value: 0, sinceMs },
    progress: { value: "", sinceMs },
    lost: { value: false, sinceMs },
  };
}

/** Returns how long the phase, the sync rule and the server's state have been the same. */
export function trackDurations(
  { since }: WithSince,
  { phase, lastRule }: ClusterState,
  server: ServerView,
  nowMs: number,
): Pick<LocalView, "phaseMs" | "ruleMs" | "stillMs"> {
  const name = `${phase.kind} ${"epoch" in phase ? phase.epoch : 0}`;
  const replayLsn = "replayLsn" in server ? server.replayLsn : 0;
  const progress = `${name} ${server.kind} ${replayLsn}`;
  since.phase = noteValue(since.phase, name, nowMs);
  since.rule = noteValue(since.rule, lastRule, nowMs);
  since.progress = noteValue(since.progress, progress, nowMs);
  return {
    phaseMs: nowMs - since.phase.sinceMs,
    ruleMs: nowMs - since.rule.sinceMs,
    stillMs: nowMs - since.progress.sinceMs,
  };
}

/** Returns how long ago this node failed as primary; 0 if it has not. */
export function trackLostMs(
  { since }: WithSince,
  isLost: boolean,
  nowMs: number,
): number {
  since.lost = noteValue(since.lost, isLost, nowMs);
  return isLost ? nowMs - since.lost.sinceMs : 0;
}

/** A value, and since when it has been the same. */
export interface Since<T> {
  readonly value: T;
  readonly sinceMs: number;
}

/** Returns `last` while the value is the same; otherwise the new value, dated now. */
export function noteValue<T>(
  last: Since<T>,
  value: T,
  nowMs: number,
): Since<T> {
  return last.value === value ? last : { value, sinceMs: nowMs };
}

/** What is waited for. */
interface AgentCondition {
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

/** How late an agent has been with its reports. */
export interface Lateness {
  readonly reportedAtMs: number;
  readonly worstMs: number;
  readonly worstAtMs: number;
}

/**
 * Updates the worst recent delay of the agent's reports. On a machine short of CPU observations take long, and peers
 * that know the delay do not consider the agent dead.
 *
 * @param before The value at the previous report.
 * @param report The current time, the report interval, and the delay that counts as a stall instead of lateness.
 */
export function latenessAt(
  before: Lateness,
  { nowMs, dueAfterMs, stopMs }: {
    readonly nowMs: number;
    readonly dueAfterMs: number;
    readonly stopMs: number;
  },
): Lateness {
  const lateMs = Math.max(0, nowMs - before.reportedAtMs - dueAfterMs);
  const isForgotten = nowMs - before.worstAtMs >= REMEMBERED_MS;
  const isNews = lateMs < stopMs && (isForgotten || lateMs > before.worstMs);
  return {
    reportedAtMs: nowMs,
    worstMs: isNews ? lateMs : isForgotten ? 0 : before.worstMs,
    worstAtMs: isNews ? nowMs : before.worstAtMs,
  };
}
