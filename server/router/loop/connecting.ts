import type { RoutingTarget } from "../routes/mod.ts";
import {
  type ClientRefusal,
  createBackendParser,
  encodeClientRefusal,
  type Login,
  readLogin,
} from "../wire/mod.ts";
import type { RelayedConnection } from "./hba_check.ts";
import { claimLoginSlot } from "./logins.ts";
import type { ClientRefusalReason } from "./messages.ts";
import { POLL_EVENT } from "./poller.ts";
import { HANGUP_ONLY, onServerEvents, startRelay } from "./relay.ts";
import {
  addEndpoint,
  closeRouterSession,
  type Endpoint,
  leaveWaitingRoom,
  logRateLimited,
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
  terminateSession,
} from "./state.ts";

/** The delay before an unreachable node is tried again. */
const RETRY_MS = 100;

/** Connects a client to a server after its first packet. If there is no server, the client waits. */
export function connectClient(loop: RouterLoop, session: RouterSession): void {
  if (!loop.shared.claimSession(loop.settings.maxConnections)) {
    return refuseClient(loop, session, "too_many");
  }
  session.routingSinceMs = loop.nowMs;
  connectToTarget(loop, session);
}

function connectToTarget(loop: RouterLoop, session: RouterSession): void {
  setPollInterest(loop, session.client, HANGUP_ONLY);
  for (;;) {
    const target = session.retryMs > loop.nowMs
      ? null
      : chooseTarget(loop, session);
    if (target === null) return enterWaitingRoom(loop, session);
    if (!claimLoginSlot(loop, session)) return enterWaitingRoom(loop, session);
    if (beginConnect(loop, session, target)) return;
    noteFailure(session, target);
  }
}

/** Whether the routes were confirmed within the last election timeout. */
export function hasRouteLease(loop: RouterLoop): boolean {
  return loop.nowMs < loop.lease.untilMs;
}

/** Returns the primary while the route lease is valid. Requests a renewal when one is due. */
function trustedPrimary(
  loop: RouterLoop,
  target: RoutingTarget | null,
): RoutingTarget | null {
  if (!loop.isLeaseWanted && loop.nowMs >= loop.lease.renewMs) {
    loop.isLeaseWanted = true;
    loop.emit({ kind: "wanted" });
  }
  return hasRouteLease(loop) ? target : null;
}

/** Chooses a session's server; null if there is none. The primary is chosen only under a valid lease. */
function chooseTarget(
  loop: RouterLoop,
  { portKind, failed }: RouterSession,
): RoutingTarget | null {
  const { table } = loop;
  if (portKind === "read_write") {
    const primary = trustedPrimary(loop, table.primary);
    return primary && !failed.has(primary.member) ? primary : null;
  }
  const { standbys } = table;
  for (let left = standbys.length; left > 0; left--) {
    const standby = standbys[loop.shared.nextRoundRobin(standbys.length)];
    if (standby && !failed.has(standby.member)) return standby;
  }
  const fallback = trustedPrimary(loop, table.fallback);
  return fallback && !failed.has(fallback.member) ? fallback : null;
}

function enterWaitingRoom(loop: RouterLoop, session: RouterSession): void {
  const { settings, waiting, shared: { quotas } } = loop;
  releaseLoginSlot(loop, session);
  const isNew = session.stage !== "waiting" && session.failed.size === 0;
  const limit = isNew ? settings.maxWaiting : Infinity;
  if (!quotas.claim("waiting", session.slot, limit)) {
    return refuseClient(loop, session, "waiting_full");
  }
  if (session.failed.size > 0 && session.retryMs <= loop.nowMs) {
    session.failed.clear();
    session.retryMs = loop.nowMs + RETRY_MS;
  }
  session.stage = "waiting";
  session.deadlineMs = session.routingSinceMs + settings.waitTimeoutMs;
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function retryWaitingSessions(loop: RouterLoop): void {
  loop.isLoginFree = false;
  if (loop.waiting.size === 0) return;
  for (const session of [...loop.waiting]) {
    if (session.retryMs > loop.nowMs) continue;
    if (session.awaitsLogin && !claimLoginSlot(loop, session)) continue;
    leaveWaitingRoom(loop, session);
    connectToTarget(loop, session);
  }
}

/** Begins to connect; false when that failed at once. */
function beginConnect(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): boolean {
  const fd = loop.sockets.connect(target);
  if (fd === null) return false;
  session.target = target;
  session.stage = "connecting";
  session.deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  session.server = addEndpoint(loop, fd, POLL_EVENT.writable, (events) => {
    if (session.stage === "open") onServerEvents(loop, session, events);
    else onServerDuringStartup(loop, session, events);
  });
  return true;
}

/** Handles server socket events before the session is open. */
function onServerDuringStartup(
  loop: RouterLoop,
  session: RouterSession,
  events: number,
): void {
  const { server } = session;
  if (!server) return;
  switch (session.stage) {
    case "connecting":
      return onConnected(loop, session, server);
    case "asking":
      return onEncryptionAnswer(loop, session, server);
    default:
      // The server closed the connection before the client sent its startup packet.
      if (events & ~POLL_EVENT.writable) closeRouterSession(loop, session);
  }
}

function onConnected(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  if (!loop.sockets.isConnected(server.fd)) return failConnect(loop, session);
  const waitedMs = loop.nowMs - session.routingSinceMs;
  const { counters } = loop;
  counters.longestWaitEverMs = Math.max(counters.longestWaitEverMs, waitedMs);
  const { from, portKind, target } = session;
  logRateLimited(loop, "debug", "A session begins", {
    client: from,
    door: portKind,
    member: target?.member ?? 0,
  });
  forwardStartup(loop, session, server);
}

/** Forwards the client's first packet. The socket's send buffer is empty, so all of it fits. */
export function forwardStartup(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  const { held, asksEncryption, parser } = session;
  if (!asksEncryption) {
    const isClear = parser !== null;
    const login = isClear ? readLogin(held) : null;
    if (!checkHba(loop, session, isClear ? "none" : "tls", login)) return;
  }
  session.held = new Uint8Array();
  session.lastTrafficMs = loop.nowMs;
  const sent = loop.sockets.send(server.fd, held, held.length);
  if (sent !== held.length) return closeRouterSession(loop, session);
  loop.counters.bytes[0] = (loop.counters.bytes[0] ?? 0) + sent;
  if (asksEncryption) {
    session.stage = "asking";
    session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
    return setPollInterest(loop, server, POLL_EVENT.readable);
  }
  startRelay(loop, session, server);
}

/** Checks the client's real address against pg_hba.conf, and refuses the client if the check fails. */
function checkHba(
  loop: RouterLoop,
  session: RouterSession,
  encryption: RelayedConnection["encryption"],
  login: Login | null,
): boolean {
  const { server, target, host } = session;
  if (!server || !target) return false;
  const seen = loop.sockets.ownHost(server.fd);
  const passage = {
    client: host,
    seen,
    server: target.host,
    hbaVersions: loop.table.hbaVersions[target.member] ?? null,
    encryption,
    login,
  };
  const why = loop.access.refuse(passage, loop.nowMs);
  if (why === null) return true;
  disconnectServer(loop, session);
  refuseClient(loop, session, "not_allowed", why);
  return false;
}

/** Starts parsing the server's messages in an unencrypted session. */
export function startBackendParser(session: RouterSession): void {
  session.parser = createBackendParser();
}

const REFUSES_ENCRYPTION = "N".charCodeAt(0);
const TAKES_GSS = "G".charCodeAt(0);
const ONE_BYTE = new Uint8Array(1);

/** Handles the response to an encryption request: the session becomes opaque, or the client starts over in clear. */
function onEncryptionAnswer(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  const got = loop.sockets.receive(server.fd, ONE_BYTE);
  if (got === -1) return;
  const { client } = session;
  const [answer] = ONE_BYTE;
  if (got === 1 && answer !== REFUSES_ENCRYPTION) {
    const encryption = answer === TAKES_GSS ? "gss" : "tls";
    if (!checkHba(loop, session, encryption, null)) return;
    // GSS sends no certificate, so one long message less is expected.
    if (encryption === "gss") session.longResponses = 1;
  }
  if (got !== 1 || loop.sockets.send(client.fd, ONE_BYTE, 1) !== 1) {
    return closeRouterSession(loop, session);
  }
  if (answer !== REFUSES_ENCRYPTION) {
    return startRelay(loop, session, server);
  }
  session.stage = "opening";
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  setPollInterest(loop, server, HANGUP_ONLY);
  setPollInterest(loop, client, POLL_EVENT.readable);
}

/** Tries another server after a failed connect. Nothing has been sent to the client yet. */
export function failConnect(loop: RouterLoop, session: RouterSession): void {
  const { target } = session;
  if (target) noteFailure(session, target);
  disconnectServer(loop, session);
  connectToTarget(loop, session);
}

function noteFailure(
  session: RouterSession,
  { member, host, port }: RoutingTarget,
): void {
  session.failed.add(member);
  session.connectError =
    `node ${member} can't be reached at ${host} port ${port}`;
}

/** Routes a session again if it is still connecting. Otherwise terminates it. */
function rerouteSession(loop: RouterLoop, session: RouterSession): void {
  if (session.stage !== "connecting") {
    return terminateSession(loop, session, "epoch_over");
  }
  disconnectServer(loop, session);
  connectToTarget(loop, session);
}

function disconnectServer(loop: RouterLoop, session: RouterSession): void {
  releaseLoginSlot(loop, session);
  if (session.server) loop.poller.remove(session.server.fd);
  session.server = null;
  session.target = null;
}

/** Ends or reroutes the sessions that the routing table no longer allows. */
export function endOldSessions(loop: RouterLoop): void {
  const { epoch, readers } = loop.table;
  for (const session of [...loop.sessions]) {
    const { target } = session;
    if (target === null || session.stage === "cancelling") continue;
    const mayLive = target.epoch === 0
      ? readers.includes(target.member)
      : target.epoch === epoch;
    if (!mayLive) rerouteSession(loop, session);
  }
}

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
  loop.sockets.send(
    session.client.fd,
    ...sized(encodeClientRefusal(refusal)),
  );
  closeRouterSession(loop, session);
}

/** A client that requests encryption can display an error only after the request is declined. */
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
  session.stage = "refusing";
  session.held = encodeClientRefusal(refusal);
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  setPollInterest(loop, session.client, POLL_EVENT.readable);
}

/** Sends the pending refusal once the client has sent its unencrypted startup packet. */
export function sendPendingRefusal(
  loop: RouterLoop,
  session: RouterSession,
): void {
  if (loop.sockets.receive(session.client.fd, loop.buffer) > 0) {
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
