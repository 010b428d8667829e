/**
 * Health rules for what the clients of a running node notice: a router that fails, lock waits, and stale reads.
 *
 * @module
 */
import { formatRoundedBytes, nodeArgument } from "../../../../base/mod.ts";
import { type LockWaits, senderTo } from "../../measure/server_facts.ts";
import { bytesBehind } from "../../status.ts";
import { commandsFor } from "../deployment_commands.ts";
import { type Facts, MB, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { outageOf, outageOrLagOf } from "./causes.ts";

/** A standby lags if it is one WAL segment behind, or this long. */
const MAX_LAG_BYTES = 16 * MB;
const MAX_LAG_MS = 10_000;

export const CLIENT_RULES: readonly Rule[] = [
  { check: "sessions", member: checkRouter },
  { check: "sessions", member: checkLocks },
  { check: "members", member: checkReplicationLag },
];

function* checkRouter(member: MemberFacts): Drafts {
  if (member.routerLacksCertificate && member.server?.hasSsl) {
    yield {
      severity: "problem",
      code: "router_tls",
      title: `the router on ${member.name} rejects TLS clients`,
      text:
        "PostgreSQL has ssl on, but the router has no certificate. Set auto_tls, or tls_cert, tls_key and tls_ca, in [postgresql], and restart pgraft",
      command: commandsFor(member).restart,
    };
  }
  if (!member.isRouterHung) return;

  yield {
    severity: "problem",
    code: "router_hung",
    title: `a thread of the router on ${member.name} hangs`,
    text: "Its sessions get no answer, and keep their locks. Restart pgraft there, which ends that router's sessions",
    command: commandsFor(member).restart,
  };
}

function* checkLocks({ id, name, locks, nowMs = 0 }: MemberFacts): Drafts {
  if (!locks) return;

  const { holder: holderPid, longestMs } = locks;
  const node = nodeArgument(id, name);
  yield {
    severity: "warning",
    code: "locks",
    title: `statements on ${name} are blocked by a lock`,
    text: `${describeWaiters(locks)}. ${describeHolder(locks)}`,
    command: holderPid ? `pgraft ctl session terminate ${node} ${holderPid}` : `pgraft ctl session list ${node}`,
    since_ms: nowMs - longestMs,
  };
}

function describeWaiters({ sessions, database }: LockWaits): string {
  const waiters = sessions === 1 ? "One session waits" : `${sessions} sessions wait`;
  return database ? `${waiters} in the database ${database}` : waiters;
}

function describeHolder({ holder, holderState }: LockWaits): string {
  if (!holder) return "A prepared transaction or the replay holds the lock";
  const activity = holderState ?? "running";
  return `Session ${holder} holds the lock, and is ${activity}. Terminating it rolls its transaction back`;
}

function* checkReplicationLag(member: MemberFacts, facts: Facts): Drafts {
  const { id, name, upstream_id: upstream } = member;
  const bytes = bytesBehind(member) ?? 0;
  const source = memberOf(facts, upstream);
  const lagMs = senderTo(id, source?.server)?.replayLagMs ?? 0;
  const isLagging = bytes >= MAX_LAG_BYTES || (bytes > 0 && lagMs >= MAX_LAG_MS);
  if (!isLagging) return;

  const isReplaySlow = (member.replay_lag_bytes ?? 0) > (member.lag_bytes ?? 0);
  const causes = outageOf(member);
  // A cascading standby cannot receive WAL faster than its upstream.
  if (!isReplaySlow && source?.role === "standby") causes.push(...outageOrLagOf(source));

  const time = lagMs < 1000 ? "" : ` and ${Math.round(lagMs / 1000)} s`;
  const advice = isReplaySlow
    ? "It has the WAL, but does not replay it fast enough: look for a long query, a paused replay or a slow disk there"
    : "The WAL does not arrive fast enough: check its network and its disk";
  yield {
    severity: "warning",
    code: isReplaySlow ? "replay_lag" : "lag",
    title: `the standby ${name} lags`,
    text: `It is ${formatRoundedBytes(bytes)}${time} behind, so reads there give old data. ${advice}`,
    command: `pgraft ctl session list ${nodeArgument(id, name)}`,
    causes,
  };
}
