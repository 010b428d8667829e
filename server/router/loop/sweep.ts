import { closeCancelConnection } from "./cancels.ts";
import { failConnect, retryWaitingSessions } from "./connecting.ts";
import { refuseAfterWait, refuseClient } from "./refusing.ts";
import { giveUpParkedSession } from "./restoring.ts";
import { returnReaders } from "./returning.ts";
import { resumeScript } from "./script_runner.ts";
import {
  closeRouterSession,
  type Endpoint,
  logRateLimited,
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";
import { terminateSession } from "./termination.ts";
import { isSilentLogin } from "./logins.ts";

/** Enforces all timeouts and retries the waiting sessions. */
export function sweepSessions(loop: RouterLoop, passedMs: number): void {
  loop.isCalm = loop.cancelConnections.size === 0;
  for (const session of [...loop.sessions]) {
    if (session.hasLogin) loop.isCalm = false;
    if (!session.hasLogin || !isSilentLogin(loop, session, passedMs)) {
      sweepSession(loop, session);
    } else {
      loop.counters.refused.startup_timeout += 1;
      closeRouterSession(loop, session);
      logRateLimited(loop, "info", "The router closed a session", {
        client: session.from,
        detail: "it did not go on with its login while others waited",
      });
    }
  }
  for (const connection of [...loop.cancelConnections]) {
    if (connection.deadlineMs <= loop.nowMs) {
      closeCancelConnection(loop, connection);
    }
  }
  retryWaitingSessions(loop);
  returnReaders(loop);
}

function sweepSession(loop: RouterLoop, session: RouterSession): void {
  const { nowMs, settings } = loop;
  if (session.stage === "open") {
    if (session.deadlineMs <= nowMs) releaseLoginSlot(loop, session);
    if (isStalled(loop, session)) terminateSession(loop, session, "stalled");
    else if (
      settings.idleTimeoutMs > 0 &&
      nowMs - session.lastTrafficMs >= settings.idleTimeoutMs
    ) terminateSession(loop, session, "idle");
    return;
  }
  loop.isCalm = false;
  if (session.deadlineMs > nowMs) return;
  if (session.script) return resumeScript(loop, session, "it took too long");
  switch (session.stage) {
    case "parked":
      return giveUpParkedSession(loop, session);
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.held.length > 0) {
        return refuseClient(loop, session, "startup_timeout");
      }
      loop.counters.refused.startup_timeout += 1;
      return closeRouterSession(loop, session);
    case "waiting":
      return refuseAfterWait(loop, session);
    case "connecting":
      return failConnect(loop, session);
    default:
      return closeRouterSession(loop, session);
  }
}

function isStalled(
  loop: RouterLoop,
  { client, server }: RouterSession,
): boolean {
  const { stallTimeoutMs } = loop.settings;
  if (stallTimeoutMs === 0) return false;
  const isStuck = (end: Endpoint): boolean =>
    end.pending !== null && loop.nowMs - end.lastWriteMs >= stallTimeoutMs;
  return isStuck(client) || (server !== null && isStuck(server));
}
