import type { RouterScript } from "../scripts/line.ts";
import {
  type ClientRefusal,
  encodeClientRefusal,
  parseFirstPacket,
} from "../wire/startup.ts";
import type { ClientRefusalReason } from "./messages.ts";
import { handshakeTls, runSessionScript } from "./script_runner.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  closeRouterSession,
  leaveWaitingRoom,
  logRateLimited,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { hasRouteLease } from "./stats.ts";

/** A server's answer to a request for encryption that it declines. */
export const REFUSES_ENCRYPTION: number = "N".charCodeAt(0);

/** Refuses a client whose wait has timed out. */
export function refuseAfterWait(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const { connectError, awaitsLogin } = session;
  if (awaitsLogin) return refuseClient(loop, session, "logins_full");
  const isKnown = connectError !== "" && loop.table.why === "" &&
    hasRouteLease(loop);
  if (isKnown) refuseClient(loop, session, "unreachable", connectError);
  else refuseClient(loop, session, "wait_timeout");
}

/** Refuses a client with an ErrorResponse. */
export function refuseClient(
  loop: RouterLoop,
  session: RouterSession,
  reason: ClientRefusalReason,
  detail = "",
): void {
  loop.counters.refused[reason] += 1;
  const refusal = refusalOf(loop, session, reason, detail);
  logRateLimited(loop, "info", "The router refused a client", {
    client: session.from,
    door: session.portKind,
    reason,
    detail: refusal.message,
  });
  if (session.asksEncryption && !session.server) {
    return declineEncryption(loop, session, refusal);
  }
  const isHandshake = parseFirstPacket(session.held).kind === "tls";
  if (
    isHandshake && !session.hasTls && reason !== "startup_timeout" &&
    loop.sockets.hasCertificates()
  ) {
    return refuseInsideTls(loop, session, refusal);
  }
  loop.sockets.send(
    session.client.fd,
    ...sized(encodeClientRefusal(refusal)),
  );
  closeRouterSession(loop, session);
}

/** The handshake was to pass through. The router makes it instead, so that the client can read the error. */
function refuseInsideTls(
  loop: RouterLoop,
  session: RouterSession,
  refusal: ClientRefusal,
): void {
  const hello = session.held;
  function* accept(): RouterScript<void> {
    yield* handshakeTls(loop, session.client, hello);
    awaitStartupToRefuse(loop, session, refusal);
  }
  leaveWaitingRoom(loop, session);
  runSessionScript(loop, session, "negotiating", accept());
}

/** Without a certificate of the router's, a client that requests encryption can display an error only after the request is declined. */
function declineEncryption(
  loop: RouterLoop,
  session: RouterSession,
  refusal: ClientRefusal,
): void {
  leaveWaitingRoom(loop, session);
  if (
    loop.sockets.send(
      session.client.fd,
      Uint8Array.of(REFUSES_ENCRYPTION),
      1,
    ) !== 1
  ) {
    return closeRouterSession(loop, session);
  }
  awaitStartupToRefuse(loop, session, refusal);
}

function awaitStartupToRefuse(
  loop: RouterLoop,
  session: RouterSession,
  refusal: ClientRefusal,
): void {
  session.stage = "refusing";
  session.held = encodeClientRefusal(refusal);
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  setPollInterest(loop, session.client, POLL_EVENT.readable);
}

/** Sends the pending refusal once the client has sent its startup packet. */
export function sendPendingRefusal(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const got = loop.sockets.receive(session.client.fd, loop.buffer);
  if (got === -1) return;
  if (got > 0) {
    loop.sockets.send(session.client.fd, ...sized(session.held));
  }
  closeRouterSession(loop, session);
}

function sized(bytes: Uint8Array): [Uint8Array, number] {
  return [bytes, bytes.length];
}

function refusalOf(
  loop: RouterLoop,
  { portKind }: RouterSession,
  reason: ClientRefusalReason,
  detail: string,
): ClientRefusal {
  const { settings, table } = loop;
  const again = "Try again; pgraft ctl status shows the cluster.";
  switch (reason) {
    case "wait_timeout": {
      const what = portKind === "read_write"
        ? "no primary takes sessions"
        : "no node can be read";
      const why = hasRouteLease(loop)
        ? table.why
        : "this node has no contact with a majority of the cluster";
      const because = why === "" ? "" : `: ${why}`;
      const message = `pgraft: ${what}${because}`;
      return { code: "57P03", message, hint: again };
    }
    case "waiting_full":
      return {
        code: "53300",
        message:
          `pgraft: ${settings.maxWaiting} sessions wait already, or half as many from this address`,
        hint: `${again} The limit is max_waiting in [router].`,
      };
    case "logins_full":
      return {
        code: "53300",
        message:
          `pgraft: ${table.maxLogins} sessions are logging in already, or half as many from this address`,
        hint: `${again} The limit is max_logins in [router].`,
      };
    case "too_many":
      return {
        code: "53300",
        message:
          `pgraft: there are ${settings.maxConnections} sessions already`,
        hint: "The limit is max_connections in [router].",
      };
    case "unreachable":
      return {
        code: "08006",
        message: `pgraft: ${detail}`,
        hint: again,
      };
    case "not_allowed":
      return {
        code: "28000",
        message: detail,
        hint:
          "The router checks the client's own address against the rules in [postgresql.hba] of its node.",
      };
    case "bad_startup":
      return {
        code: "08P01",
        message: `pgraft: not a PostgreSQL client: ${detail}`,
        hint: "",
      };
    case "startup_timeout":
      return {
        code: "08P01",
        message: "pgraft: no startup packet came in time",
        hint: "",
      };
  }
}
