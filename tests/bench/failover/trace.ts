import type { PgCluster } from "../../kits/postgres/mod.ts";

/** A step of an agent, in milliseconds after the fault. A decision of the leader takes no time. */
export interface TracedStep {
  readonly node: number;
  readonly what: string;
  readonly fromMs: number;
  readonly toMs: number;
}

/** The flags with which nodes log their steps. */
export const TRACE_FLAGS = { "log-level": "debug" };

const MILESTONES = [
  "failover_started",
  "primary_change_started",
  "primary_selected",
  "candidate_preparing",
  "rewind_started",
  "rewind_completed",
  "clone_started",
  "clone_completed",
  "promotion_completed",
].join("|");
const STEP = new RegExp(
  String.raw`^(\S+) .*?(?:code=step_completed step=(\w+) duration_ms=(\d+)|(Proposing \w+|${MILESTONES}))`,
);
const PICTURE_COLUMNS = 70;

/** Reads the steps between a fault and the next acknowledged write from the nodes' logs. Times are since 1970. */
export function readTrace({ nodes }: PgCluster, faultAtMs: number, gapMs: number): TracedStep[] {
  const steps = nodes.flatMap(({ id: node, agent }) =>
    agent.output().split("\n").flatMap((line) => {
      const [, time = "", step, tookMs = "0", decision] = STEP.exec(line) ?? [];
      const toMs = Date.parse(time) - faultAtMs;
      const what = step ?? decision ?? "";
      return toMs >= 0 ? [{ node, what, fromMs: toMs - Number(tookMs), toMs }] : [];
    }).reduce(joinRepeats, [])
  );
  return steps.filter(({ fromMs }) => fromMs <= gapMs).sort((a, b) => a.fromMs - b.fromMs);
}

function joinRepeats(steps: TracedStep[], next: TracedStep): TracedStep[] {
  const last = steps.at(-1);
  return last?.what === next.what ? steps.with(-1, { ...last, toMs: next.toMs }) : [...steps, next];
}

/** Draws the steps on one time axis. Between two steps of a node lie its observation and the Raft log. */
export function drawTrace(steps: readonly TracedStep[], gapMs: number): string {
  const column = (ms: number): number => Math.round(PICTURE_COLUMNS * Math.min(1, Math.max(0, ms / gapMs)));
  const end = { node: 0, what: "a client writes", fromMs: gapMs, toMs: gapMs };
  return [...steps, end].map(({ node, what, fromMs, toMs }) => {
    const bar = "█".repeat(column(toMs) - column(fromMs)) || "|";
    const times = [fromMs, toMs - fromMs].map((ms) => ms.toFixed(0).padStart(6));
    const label = `${node > 0 ? `node ${node}` : ""}`.padEnd(7) + what.padEnd(23);
    return `  ${label}${times.join("")} ${" ".repeat(column(fromMs))}${bar}\n`;
  }).join("");
}
