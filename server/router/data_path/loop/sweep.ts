/**
 * Enforces a loop's timeouts. Sessions have no timers: each records its deadlines, and a periodic sweep visits them
 * all.
 *
 * @module
 */
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { Loop, Session } from "../state/session.ts";
import { closeCancelConnections } from "./cancels.ts";
import { failConnect, retryWaitingSessions } from "./connecting.ts";
import { terminateUnmovedSession } from "./parking.ts";
import { balanceReaders } from "./readers.ts";
import { refuseClient, whyWaitEnds } from "./refusals.ts";
import { enforceSelfTestDeadline } from "./self_test_client.ts";

/** A client's half-close is forwarded after this long without traffic, because the client may have disconnected. */
const HALF_CLOSE_DELAY_MS = 1000;
/**
 * How long in total a login may wait for its client while other sessions are queued. If a slot is free, those wait only
 * for logins from their own address, such as a pool that starts on a busy machine and needs seconds for SCRAM.
 */
const STALLED_LOGIN_MS = { noSlotFree: 1000, slotFree: 5000 };
/** Caps one step of that wait, so that a delay of the router itself is not counted against the client. */
const MAX_STEP_MS = 200;

/** Enforces all timeouts and retries the waiting sessions. */
export function sweep(loop: Loop, elapsedMs: number): void {
  loop.needsFrequentSweeps = loop.cancels.size > 0;
  enforceSelfTestDeadline(loop);
  for (const session of [...loop.sessions]) sweepSession(session, elapsedMs);
  closeCancelConnections(loop, loop.nowMs);
  retryWaitingSessions(loop);
  balanceReaders(loop);
}

function sweepSession(session: Session, elapsedMs: number): void {
  const { loop, stage, isLoggingIn } = session;
  if (isLoggingIn || stage !== "open") loop.needsFrequentSweeps = true;

  // A login spans several stages, including `open`, so it is checked first.
  if (isLoggingIn) {
    if (awaitsClient(session)) session.clientDelayMs += Math.min(elapsedMs, MAX_STEP_MS);
    if (mustYieldLoginSlot(session)) {
      loop.counters.refused.startup_timeout += 1;
      return session.abandon("authentication stalled while other clients were waiting");
    }
  }
  if (stage === "open") return sweepOpen(session);

  // Time spent waiting for a major upgrade does not count.
  const awaitsServer = stage === "parked" || stage === "waiting";
  if (awaitsServer && loop.routes.isUpgradePending) return session.restartWait();
  if (session.deadlineMs <= loop.nowMs) expire(session);
}

/** Whether a login needs the client's next message. */
function awaitsClient({ stage, client, isClientsTurn }: Session): boolean {
  if (stage === "open") return isClientsTurn;
  return (client.interest & POLL_EVENT.readable) !== 0;
}

/** Whether a login has stalled while other sessions are queued. */
function mustYieldLoginSlot(session: Session): boolean {
  const { loop, stage, protocol, deadlineMs } = session;
  if (loop.shared.quotas.count("waiting") === 0) return false;
  // A server can stall a login too, as when the database is locked or a standby's disk hangs.
  if (stage === "open" && protocol && deadlineMs <= loop.nowMs) return true;

  const isFull = loop.shared.quotas.count("logins") >= loop.table.maxLogins;
  const limitMs = isFull ? STALLED_LOGIN_MS.noSlotFree : STALLED_LOGIN_MS.slotFree;
  return awaitsClient(session) && session.clientDelayMs > limitMs;
}

/** Enforces the timeouts of a relayed session. A timeout of 0 is disabled. */
function sweepOpen(session: Session): void {
  const { client, server } = session;
  const { nowMs, settings } = session.loop;
  const { stallTimeoutMs, idleTimeoutMs } = settings;
  const hasElapsed = (sinceMs: number, timeoutMs: number): boolean => timeoutMs > 0 && nowMs - sinceMs >= timeoutMs;

  // The end of an encrypted login may have gone undetected.
  if (!session.protocol && session.deadlineMs <= nowMs) session.quotas.releaseLogin();

  // Forward a half-close that the relay has delayed because a statement was running.
  const isFlushed = client.pending === null && server?.pending === null;
  if (client.hasEnded && isFlushed && hasElapsed(session.lastTrafficMs, HALF_CLOSE_DELAY_MS)) server.endWriting();

  const isStalled = (socket: Socket): boolean =>
    (socket.pending !== null && hasElapsed(socket.lastWriteMs, stallTimeoutMs)) || socket.isPeerUnreachable(nowMs);
  if (isStalled(client) || (server && isStalled(server))) {
    session.terminate("stalled");
  } else if (hasElapsed(session.lastTrafficMs, idleTimeoutMs)) {
    session.terminate("idle");
  }
}

/** Acts on a session that has reached the deadline of its stage. */
function expire(session: Session): void {
  const { loop, script, stage, protocol } = session;
  // This throws inside the script, which decides whether to retry or give up.
  if (script) return session.resume("timed out");
  switch (stage) {
    case "parked":
      return terminateUnmovedSession(
        session,
        new Error(
          loop.table.why || protocol?.move?.lastError || "timed out waiting for a server to accept connections",
        ),
      );
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.buffered.length > 0) return refuseClient(session, "startup_timeout");
      loop.counters.refused.startup_timeout += 1;
      return session.close();
    case "waiting":
      return refuseClient(session, ...whyWaitEnds(session));
    case "connecting":
      return failConnect(session);
    default:
      return session.close();
  }
}
