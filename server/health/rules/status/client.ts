/**
 * Health rules for what the clients of a running node notice: lock waits, and stale reads.
 *
 * @module
 */
import { formatRoundedBytes, nodeArgument } from "../../../../base/mod.ts";
import { type LockWaits, senderTo } from "../../measure/server_facts.ts";
import { bytesBehind } from "../../status.ts";
import { type Facts, MB, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { outageOf, outageOrLagOf } from "./causes.ts";

/** A standby is reported once it is behind by either amount. The size is that of one WAL segment. */
const MAX_LAG_BYTES = 16 * MB;
const MAX_LAG_MS = 10_000;

export const CLIENT_RULES: readonly Rule[] = [
  { check: "sessions", member: checkLocks },
  { check: "nodes", member: checkReplicationLag },
];

/** Reports blocked statements. `nowMs` is the time at which the node took the measurement that contains `locks`. */
function* checkLocks({ id, name, locks, nowMs = 0 }: MemberFacts): Drafts {
  if (!locks) return;

  // The PID is 0 or null if no session holds the lock, in which case there is nothing to terminate.
  const holderPid = locks.holder;
  const node = nodeArgument(id, name);
  yield {
    severity: "warning",
    code: "locks",
    title: `statements on ${name} are blocked by a lock`,
    text: `${describeWaiters(locks)}. ${describeHolder(locks)}`,
    command: holderPid
      ? `pgraft ctl database session terminate ${node} ${holderPid}`
      : `pgraft ctl database session list ${node}`,
    since_ms: nowMs - locks.longestMs,
  };
}

function describeWaiters({ sessions, database }: LockWaits): string {
  const waiters = sessions === 1 ? "One session is waiting" : `${sessions} sessions are waiting`;
  return database ? `${waiters} in database ${database}` : waiters;
}

function describeHolder({ holder, holderState }: LockWaits): string {
  if (!holder) return "A prepared transaction or WAL replay holds the lock";
  const activity = holderState ?? "running";
  return `Session ${holder} holds the lock, and is ${activity}. Terminating it rolls back its transaction`;
}

/** Reports a standby that is far behind, and says whether receiving or replaying the WAL is the bottleneck. */
function* checkReplicationLag(member: MemberFacts, facts: Facts): Drafts {
  const { id, name } = member;
  const bytes = bytesBehind(member);
  // Without known outstanding WAL there is nothing to report, whatever delay was measured last.
  if (!bytes || bytes < 0) return;

  // The delay is measured by the upstream's WAL sender. If it is unknown, only the size decides.
  const upstream = memberOf(facts, member.upstream_id);
  const lagMs = senderTo(id, upstream?.server)?.replayLagMs ?? 0;
  const isLagging = bytes >= MAX_LAG_BYTES || lagMs >= MAX_LAG_MS;
  if (!isLagging) return;

  const unreceivedBytes = member.lag_bytes ?? 0;
  const unreplayedBytes = member.replay_lag_bytes ?? 0;
  const isReplaySlow = unreplayedBytes > unreceivedBytes;
  const causes = outageOf(member);
  // A cascading standby cannot receive WAL faster than its upstream.
  if (!isReplaySlow && upstream?.role === "standby") causes.push(...outageOrLagOf(upstream));

  const time = lagMs < 1000 ? "" : ` and ${Math.round(lagMs / 1000)} s`;
  const advice = isReplaySlow
    ? "WAL replay is not keeping up. Check the standby for a long-running query, paused replay or a slow disk"
    : "WAL is arriving too slowly. Check the standby's network and disk";
  yield {
    severity: "warning",
    code: isReplaySlow ? "replay_lag" : "lag",
    title: `the standby ${name} is lagging`,
    text: `${name} is ${formatRoundedBytes(bytes)}${time} behind, so its queries return stale data. ${advice}`,
    command: `pgraft ctl database session list ${nodeArgument(id, name)}`,
    causes,
  };
}
