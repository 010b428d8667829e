/**
 * Refuses a client before its login. A driver displays an ErrorResponse only at certain points of the protocol, so the
 * router may first have to decline encryption or complete a TLS handshake.
 *
 * @module
 */
import { ENCRYPTION_RESPONSE, POLL_EVENT } from "../io/sockets.ts";
import type { PortKind } from "../ipc/shared_state.ts";
import type { RouterOutage } from "../route_table.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import type { Loop, Session } from "../state/session.ts";
import type { ClientRefusalReason } from "../stats.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/refusal.ts";
import { parseFirstPacket } from "../wire/startup.ts";

// SQLSTATE codes.
const CANNOT_CONNECT_NOW = "57P03";
export const TOO_MANY_CONNECTIONS = "53300";
const CONNECTION_FAILURE = "08006";
const INVALID_AUTHORIZATION = "28000";
const PROTOCOL_VIOLATION = "08P01";

/** The refusals for which a client is not to blame. A failed connect is reported as soon as it happens. */
const FAULTS_OF_THE_PATH: readonly ClientRefusalReason[] = ["wait_timeout", "no_certificate", "too_many"];

/** An idle router has no lease either, but gets one within this time. */
const RENEWAL_MS = 1000;

const RETRY_HINT = "Try again, or check the cluster with pgraft ctl status on a database node.";
const NODE_WITHOUT_LEASE: RouterOutage = { cause: "this node cannot reach a quorum", hint: RETRY_HINT };

/** Counts and logs a refusal, sends the error and closes the session. */
export function refuseClient(session: Session, reason: ClientRefusalReason, detail = ""): void {
  const { loop, client, buffered } = session;
  const refusal = refusalOf(session, reason, detail);
  recordRefusal(session, reason, refusal.message);
  session.leaveWaitingRoom();

  if (session.hasEncryptionRequest && !session.server) {
    if (session.canAgreeToTls) return session.run("negotiating", agreeToTlsAndRefuse(session, refusal));
    // The router has no certificate, so the client can display an error only after its request is declined.
    if (client.sendAtOnce(Uint8Array.of(ENCRYPTION_RESPONSE.none))) refuseAfterStartup(session, refusal);
    else session.close();
    return;
  }

  // A client that has begun a TLS handshake cannot read a plaintext error. One that has timed out gets no more time.
  const isPassthroughHandshake = parseFirstPacket(buffered).kind === "tls" && !session.hasTls;
  if (isPassthroughHandshake && reason !== "startup_timeout" && loop.poller.openssl.hasCertificates) {
    return session.run("negotiating", refuseInsideTls(session, refusal));
  }

  // The error is best effort: the connection closes whether or not the client accepts it.
  client.send(encodeClientRefusal(refusal));
  session.close();
}

/** Counts and logs a protocol violation, and closes the session without an error message. */
export function dropClient(session: Session, detail: string): void {
  recordRefusal(session, "bad_startup", detail);
  session.close();
}

/** Returns the reason and the detail with which a session is refused when its wait for a server ends. */
export function whyWaitEnds({ loop, quotas, connectError }: Session): [ClientRefusalReason, string] {
  if (quotas.awaitsLogin) return ["logins_full", ""];
  const isClusterHealthy = loop.table.why === "" && loop.routes.hasLease;
  return isClusterHealthy && connectError !== null ? ["unreachable", connectError] : ["wait_timeout", ""];
}

/** Tells the main thread that a client has not reached the primary, so that it runs a self-test. */
export function reportLoginFailure({ loop, portKind, isSelfTest }: Session): void {
  if (portKind === "read_write" && !isSelfTest) loop.main.reportLoginFailure();
}

function recordRefusal(session: Session, reason: ClientRefusalReason, detail: string): void {
  if (session.isSelfTest) return;
  session.loop.counters.refused[reason] += 1;
  if (FAULTS_OF_THE_PATH.includes(reason)) reportLoginFailure(session);
  session.log("info", "router_client_rejected", "Router rejected a client", {
    listener: session.portKind,
    reason,
    detail,
  });
}

/** Keeps the error until the client has sent its startup packet. */
function refuseAfterStartup(session: Session, refusal: ClientRefusal): void {
  session.enter("refusing");
  session.clearBuffered();
  session.pendingRefusal = encodeClientRefusal(refusal);
  session.client.watch(POLL_EVENT.readable);
}

/** A client that requires TLS would not display an error in plaintext. */
function* agreeToTlsAndRefuse(session: Session, refusal: ClientRefusal): RouterScript<void> {
  yield* session.client.sendAll(Uint8Array.of(ENCRYPTION_RESPONSE.tls));
  session.hasEncryptionRequest = false;
  session.buffered = (yield* session.client.receiveSome()).slice();
  yield* refuseInsideTls(session, refusal);
}

/** Completes a handshake that was meant for a server, so that the router can send the error. */
function* refuseInsideTls(session: Session, refusal: ClientRefusal): RouterScript<void> {
  yield* session.client.acceptTls(session.buffered);
  refuseAfterStartup(session, refusal);
}

/** The error that a client gets for a refusal. */
export function refusalOf({ loop, portKind }: Session, reason: ClientRefusalReason, detail: string): ClientRefusal {
  const { settings, table } = loop;
  switch (reason) {
    case "wait_timeout":
      return waitRefusalOf(loop, portKind);
    case "waiting_full":
      return fullQueueRefusalOf(loop);
    case "logins_full":
      return {
        code: TOO_MANY_CONNECTIONS,
        message: `pgraft: too many concurrent logins (limit ${table.maxLogins}, or half of that per client address)`,
        hint: `${RETRY_HINT} The limit is max_logins in [router].`,
      };
    case "too_many":
      return {
        code: TOO_MANY_CONNECTIONS,
        message: `pgraft: too many connections (limit ${settings.maxConnections})`,
        hint: "The limit is max_connections in [router], or a standalone router's PGRAFT_ROUTER_MAX_CONNECTIONS.",
      };
    case "unreachable":
      return { code: CONNECTION_FAILURE, message: `pgraft: ${detail}`, hint: RETRY_HINT };
    case "not_allowed":
      return {
        code: INVALID_AUTHORIZATION,
        message: detail,
        hint: "The pg_hba rules must allow both the client's and the router's address. " +
          "Run pgraft ctl config hba list on a database node.",
      };
    case "no_certificate":
      return {
        code: CANNOT_CONNECT_NOW,
        message: "pgraft: the router cannot terminate TLS: it has no usable certificate",
        hint: "Check tls_cert in [postgresql] and that OpenSSL 3 is installed, then restart the router.",
      };
    case "bad_startup":
      return { code: PROTOCOL_VIOLATION, message: `pgraft: protocol violation: ${detail}` };
    case "startup_timeout":
      return { code: PROTOCOL_VIOLATION, message: "pgraft: timed out waiting for the startup packet" };
  }
}

/** Says what a client has waited for, and the cause if it is known. */
function waitRefusalOf({ routes, table }: Loop, portKind: PortKind): ClientRefusal {
  const symptom = portKind === "read_write"
    ? "no primary is accepting connections"
    : "no node is accepting read-only connections";
  // The lease says how long the routing table may be trusted. Without one, its explanation may be outdated.
  const { cause, hint } = routes.hasLease
    ? { cause: table.why, hint: RETRY_HINT }
    : table.withoutLease ?? NODE_WITHOUT_LEASE;
  const text = cause === "" ? symptom : `${symptom}: ${cause}`;
  return { code: CANNOT_CONNECT_NOW, message: `pgraft: ${text}`, hint };
}

/** The queue of a router that has lost its cluster soon fills up. The limit is then not the cause. */
function fullQueueRefusalOf({ routes, table, settings, waiting, nowMs }: Loop): ClientRefusal {
  const message = `pgraft: too many waiting connections (limit ${settings.maxWaiting}, or half ` +
    "of that per client address)";
  const [oldest] = waiting;
  const isRenewalOverdue = !routes.hasLease && nowMs - (oldest?.waitingSinceMs ?? nowMs) >= RENEWAL_MS;
  const outage = isRenewalOverdue ? table.withoutLease : undefined;
  if (outage) return { code: TOO_MANY_CONNECTIONS, message: `${message}: ${outage.cause}`, hint: outage.hint };
  return {
    code: TOO_MANY_CONNECTIONS,
    message,
    hint: `${RETRY_HINT} The limit is max_waiting in [router], or a standalone router's PGRAFT_ROUTER_MAX_WAITING.`,
  };
}
