/**
 * Enforces a loop's timeouts. Sessions have no timers: each records its deadlines, and a periodic sweep visits them
 * all.
 *
 * @module
 */
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import { closeCancelConnections } from "./cancels.ts";
import { failConnect, retryWaitingSessions } from "./connecting.ts";
import { terminateUnmovedSession } from "./holding.ts";
import { balanceReaders } from "./readers.ts";
import { refuseClient } from "./refusals.ts";
import type { Loop, Session } from "../state/session.ts";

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
  loop.areAllEstablished = loop.cancels.size === 0;
  for (const session of [...loop.sessions]) {
    if (session.holdsLoginSlot || session.stage !== "open") loop.areAllEstablished = false;
    if (session.holdsLoginSlot && isStalledLogin(session, elapsedMs)) {
      loop.counters.refused.startup_timeout += 1;
      session.abandon("its login did not go on while others waited");
    } else if (session.stage === "open") {
      sweepOpen(session);
    } else if (loop.nowMs < loop.upgradeUntilMs && (session.stage === "parked" || session.stage === "waiting")) {
      // Time spent waiting for a major upgrade does not count.
      session.routingSinceMs = loop.nowMs;
      session.deadlineMs = loop.nowMs + loop.waitTimeoutMs;
    } else if (session.deadlineMs <= loop.nowMs) expire(session);
  }
  closeCancelConnections(loop, loop.nowMs);
  retryWaitingSessions(loop);
  balanceReaders(loop);
}

/**
 * Adds up the time that a login has waited for its client, and returns whether it must yield its slot. So must a login
 * that its server has not completed by the deadline, as when the database is locked or a standby's disk hangs.
 */
function isStalledLogin(session: Session, elapsedMs: number): boolean {
  const { loop, stage, client, isClientsTurn, readable, deadlineMs } = session;
  if (stage === "open" && readable && deadlineMs <= loop.nowMs && loop.shared.count("waiting") > 0) return true;
  const awaitsClient = stage === "open" ? isClientsTurn : client.interest & POLL_EVENT.readable;
  if (!awaitsClient) return false;
  session.clientDelayMs += Math.min(elapsedMs, MAX_STEP_MS);
  const isFull = loop.shared.count("logins") >= loop.table.maxLogins;
  const limitMs = isFull ? STALLED_LOGIN_MS.noSlotFree : STALLED_LOGIN_MS.slotFree;
  return session.clientDelayMs > limitMs && loop.shared.count("waiting") > 0;
}

function sweepOpen(session: Session): void {
  const { loop: { nowMs, settings: { stallTimeoutMs, idleTimeoutMs } }, client, server } = session;
  const hasElapsed = (sinceMs: number, timeoutMs: number): boolean => timeoutMs > 0 && nowMs - sinceMs >= timeoutMs;

  // The end of an encrypted login may have gone undetected.
  if (!session.readable && session.deadlineMs <= nowMs) session.releaseLoginSlot();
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
  const { loop, script, stage, connectError, readable } = session;
  if (script) return session.resume("it took too long");
  switch (stage) {
    case "parked":
      return terminateUnmovedSession(
        session,
        new Error(loop.table.why || readable?.move?.failure || "no server took sessions in time"),
      );
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.buffered.length > 0) return refuseClient(session, "startup_timeout");
      loop.counters.refused.startup_timeout += 1;
      return session.close();
    case "waiting": {
      if (session.awaitsLoginSlot) return refuseClient(session, "logins_full");
      const isUnreachable = connectError !== "" && loop.table.why === "" && loop.hasLease;
      return refuseClient(session, isUnreachable ? "unreachable" : "wait_timeout", connectError);
    }
    case "connecting":
      return failConnect(session);
    default:
      return session.close();
  }
}
