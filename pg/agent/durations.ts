import type { ClusterState } from "../cluster/mod.ts";
import type { LocalView, ServerView } from "../policy/mod.ts";
import type { AgentContext } from "./agent_context.ts";
import { noteValue, type Since } from "./since.ts";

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
