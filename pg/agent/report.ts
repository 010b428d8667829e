import type { ClusterState } from "../cluster/mod.ts";
import { type LocalView, reportOf } from "../policy/mod.ts";
import type { Body } from "./agent_state.ts";
import { latenessAt } from "./lateness.ts";
import { POLL_MS } from "./poll_interval.ts";

/** Lateness of at least this much is logged. */
const STARVED_MS = 400;

/** Sends this member's report to all members. */
export function tell(body: Body, state: ClusterState, view: LocalView): void {
  body.sequence += 1;
  const lateMs = noteLateness(body);
  const { boot, sequence, copy } = body;
  const { lsn } = body.watch.oldestLog;
  const { inForce, login } = body.lettingIn;
  const report = {
    ...reportOf(state, view),
    ...copy === null ? {} : { copy },
    ...lsn === null ? {} : { oldestLsn: lsn },
    ...lateMs === 0 ? {} : { lateMs },
    ...inForce && { hbaVersion: inForce.version },
    ...login.kind === "full" && { isFull: true },
    boot,
    sequence,
  };
  body.options.ports.broadcast(report);
}

function noteLateness(body: Body): number {
  const { clock, electionTimeoutMs, log } = body.options;
  const { worstMs } = body.lateness;
  body.lateness = latenessAt(body.lateness, {
    nowMs: clock.nowMs(),
    dueAfterMs: POLL_MS,
    stopMs: electionTimeoutMs,
  });
  const lateMs = Math.round(body.lateness.worstMs);
  if (lateMs >= STARVED_MS && worstMs < STARVED_MS) {
    log(
      "warning",
      `This node runs ${lateMs} ms late: its machine has too little processor time. The others wait that much longer before they take it for dead`,
    );
  }
  return lateMs;
}
