import { type Clock, type PortState, withTimeout } from "../../base/mod.ts";
import type { AgentContext } from "./agent_context.ts";

/** How long to wait for a refusal. A timeout proves nothing. */
const REFUSAL_TIMEOUT_MS = 50;

/** An observation of the walreceiver's activity. */
export interface UpstreamActivity {
  /** A value that changes with every message. */
  readonly messageId: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

/** The activity of a standby's upstream. */
export interface WithUpstream extends AgentContext {
  readonly upstream: {
    /** Identifies the last message. */
    messageId: string;
    messageAtMs: number;
    checkedAtMs: number;
    /** The start of the wait for a stream, moved on by the time spent on replay. */
    unreachedSinceMs: number;
    /** Whether its port has refused a connection, with no sign of life since. */
    isRefusing: boolean;
    isProbing: boolean;
  };
}

/** Creates `agent.upstream`. */
export function createUpstreamPart(nowMs: number): WithUpstream["upstream"] {
  return {
    messageId: "",
    messageAtMs: nowMs,
    checkedAtMs: -Infinity,
    unreachedSinceMs: nowMs,
    isRefusing: false,
    isProbing: false,
  };
}

/**
 * Records when the upstream last sent a message. PostgreSQL's clock may jump, so the time is clamped to the interval
 * since the last observation.
 *
 * @param upstream The record to update.
 * @param sign The observation; null without a walreceiver.
 * @param nowMs The time on this node's own clock.
 */
export function recordUpstreamActivity(
  upstream: WithUpstream["upstream"],
  sign: UpstreamActivity | null,
  nowMs: number,
): void {
  const { checkedAtMs } = upstream;
  upstream.checkedAtMs = nowMs;
  if (sign === null || sign.messageId === upstream.messageId) return;
  upstream.messageId = sign.messageId;
  upstream.messageAtMs = Math.min(
    nowMs,
    Math.max(upstream.messageAtMs, checkedAtMs, nowMs - sign.agoMs),
  );
}

/**
 * Leaves the time since the last observation out of {@linkcode unreachedMs}: the standby had local WAL to replay, and
 * so did not ask for a stream. The silence before that still counts.
 */
export function recordReplaying(
  upstream: WithUpstream["upstream"],
  nowMs: number,
): void {
  const beforeMs = Math.max(0, unreachedMs(upstream, upstream.checkedAtMs));
  upstream.unreachedSinceMs = nowMs - beforeMs;
}

/** How long the standby has waited in vain for a message of its upstream. */
export function unreachedMs(
  { messageAtMs, unreachedSinceMs }: WithUpstream["upstream"],
  nowMs: number,
): number {
  return nowMs - Math.max(messageAtMs, unreachedSinceMs);
}

/** Records that the upstream's postmaster was alive at a time. */
export function recordSignOfLife(
  { upstream }: WithUpstream,
  atMs: number,
): void {
  upstream.messageAtMs = Math.max(upstream.messageAtMs, atMs);
}

/** Restarts the measurement of silence for a new upstream. */
export function recordNewUpstream(
  { upstream }: WithUpstream,
  nowMs: number,
): void {
  upstream.messageAtMs = nowMs;
  upstream.isRefusing = false;
}

/**
 * Records the state of the upstream's port. Silence does not undo a refusal: a killed container refuses connections
 * only for a moment, until the engine removes its name and address.
 *
 * @returns Whether the upstream counts as refusing.
 */
export function recordUpstreamPort(
  upstream: WithUpstream["upstream"],
  port: PortState["kind"],
): boolean {
  if (port !== "unknown") upstream.isRefusing = port === "refused";
  return upstream.isRefusing;
}

/**
 * Probes the upstream's port without delaying a failover. No signal ends a name lookup, and a lost DNS query takes
 * seconds. Each lookup holds a thread, so only one probe runs at a time.
 */
export async function probeUpstreamPort(
  upstream: WithUpstream["upstream"],
  clock: Clock,
  probe: (signal: AbortSignal) => Promise<PortState>,
): Promise<PortState["kind"]> {
  if (upstream.isProbing) return "unknown";
  upstream.isProbing = true;
  const ending = new AbortController();
  const probing = probe(ending.signal).finally(() =>
    upstream.isProbing = false
  );
  const result = await withTimeout(probing, {
    clock,
    timeoutMs: REFUSAL_TIMEOUT_MS,
  });
  ending.abort();
  return result?.value.kind ?? "unknown";
}
