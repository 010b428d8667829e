import type { Target } from "../routes/mod.ts";
import {
  createAnswers,
  encodeRefusal,
  type Login,
  readLogin,
  type Refusal,
} from "../wire/mod.ts";
import type { Passage } from "./hba_check.ts";
import { takeLogin } from "./logins.ts";
import type { RefusalReason } from "./messages.ts";
import { EVENT } from "./poller.ts";
import { ONLY_ITS_END, onServer, openPump } from "./relay.ts";
import {
  addEnd,
  cutSession,
  type End,
  endSession,
  leaveLogin,
  logLine,
  look,
  type Loop,
  type Session,
  stopWaiting,
} from "./state.ts";

/** The delay before an unreachable node is tried again. */
const RETRY_MS = 100;

/** Connects a client to a server after its first packet. If there is no server, the client waits. */
export function seek(loop: Loop, session: Session): void {
  if (!loop.board.place(loop.settings.maxConnections)) {
    return refuse(loop, session, "too_many");
  }
  session.seekingMs = loop.nowMs;
  lead(loop, session);
}

function lead(loop: Loop, session: Session): void {
  look(loop, session.client, ONLY_ITS_END);
  for (;;) {
    const target = session.retryMs > loop.nowMs ? null : choose(loop, session);
    if (target === null) return letWait(loop, session);
    if (!takeLogin(loop, session)) return letWait(loop, session);
    if (beginConnect(loop, session, target)) return;
    noteFailure(session, target);
  }
}

/** Whether the routes were confirmed within the last election timeout. */
export function isTrusted(loop: Loop): boolean {
  return loop.nowMs < loop.lease.untilMs;
}

/** Returns the primary while the route lease is valid. Requests a renewal when one is due. */
function trustedPrimary(loop: Loop, target: Target | null): Target | null {
  if (!loop.isLeaseWanted && loop.nowMs >= loop.lease.renewMs) {
    loop.isLeaseWanted = true;
    loop.tell({ kind: "wanted" });
  }
  return isTrusted(loop) ? target : null;
}

/** Chooses a session's server; null if there is none. The primary is chosen only under a valid lease. */
function choose(loop: Loop, { door, failed }: Session): Target | null {
  const { table } = loop;
  if (door === "read_write") {
    const primary = trustedPrimary(loop, table.primary);
    return primary && !failed.has(primary.member) ? primary : null;
  }
  const { standbys } = table;
  for (let left = standbys.length; left > 0; left--) {
    const standby = standbys[loop.board.turn(standbys.length)];
    if (standby && !failed.has(standby.member)) return standby;
  }
  const fallback = trustedPrimary(loop, table.fallback);
  return fallback && !failed.has(fallback.member) ? fallback : null;
}

function letWait(loop: Loop, session: Session): void {
  const { settings, waiting, board: { addresses } } = loop;
  leaveLogin(loop, session);
  const isNew = session.stage !== "waiting" && session.failed.size === 0;
  const limit = isNew ? settings.maxWaiting : Infinity;
  if (!addresses.claim("waiting", session.slot, limit)) {
    return refuse(loop, session, "waiting_full");
  }
  if (session.failed.size > 0 && session.retryMs <= loop.nowMs) {
    session.failed.clear();
    session.retryMs = loop.nowMs + RETRY_MS;
  }
  session.stage = "waiting";
  session.deadlineMs = session.seekingMs + settings.waitTimeoutMs;
  waiting.add(session);
}

/** Retries all waiting sessions in order of arrival. */
export function leadWaiting(loop: Loop): void {
  loop.isLoginFree = false;
  if (loop.waiting.size === 0) return;
  for (const session of [...loop.waiting]) {
    if (session.retryMs > loop.nowMs) continue;
    if (session.awaitsLogin && !takeLogin(loop, session)) continue;
    stopWaiting(loop, session);
    lead(loop, session);
  }
}

/** Begins to connect; false when that failed at once. */
function beginConnect(
  loop: Loop,
  session: Session,
  target: Target,
): boolean {
  const fd = loop.sockets.connect(target);
  if (fd === null) return false;
  session.target = target;
  session.stage = "connecting";
  session.deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  session.server = addEnd(loop, fd, EVENT.writable, (events) => {
    if (session.stage === "open") onServer(loop, session, events);
    else onServerBefore(loop, session, events);
  });
  return true;
}

/** Handles server socket events before the session is open. */
function onServerBefore(loop: Loop, session: Session, events: number): void {
  const { server } = session;
  if (!server) return;
  switch (session.stage) {
    case "connecting":
      return onConnected(loop, session, server);
    case "asking":
      return onEncryptionAnswer(loop, session, server);
    default:
      // The server closed the connection before the client sent its startup packet.
      if (events & ~EVENT.writable) endSession(loop, session);
  }
}

function onConnected(loop: Loop, session: Session, server: End): void {
  if (!loop.sockets.isConnected(server.fd)) return failConnect(loop, session);
  const waitedMs = loop.nowMs - session.seekingMs;
  const { counters } = loop;
  counters.longestWaitEverMs = Math.max(counters.longestWaitEverMs, waitedMs);
  const { from, door, target } = session;
  logLine(loop, "debug", "A session begins", {
    client: from,
    door,
    member: target?.member ?? 0,
  });
  goOn(loop, session, server);
}

/** Forwards the client's first packet. The socket's send buffer is empty, so all of it fits. */
export function goOn(loop: Loop, session: Session, server: End): void {
  const { held, asksEncryption, answers } = session;
  if (!asksEncryption) {
    const isClear = answers !== null;
    const login = isClear ? readLogin(held) : null;
    if (!mayPass(loop, session, isClear ? "none" : "tls", login)) return;
  }
  session.held = new Uint8Array();
  session.movedMs = loop.nowMs;
  const sent = loop.sockets.send(server.fd, held, held.length);
  if (sent !== held.length) return endSession(loop, session);
  loop.counters.bytes[0] = (loop.counters.bytes[0] ?? 0) + sent;
  if (asksEncryption) {
    session.stage = "asking";
    session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
    return look(loop, server, EVENT.readable);
  }
  openPump(loop, session, server);
}

/** Checks the client's real address against pg_hba.conf, and refuses the client if the check fails. */
function mayPass(
  loop: Loop,
  session: Session,
  encryption: Passage["encryption"],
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
  leaveServer(loop, session);
  refuse(loop, session, "not_allowed", why);
  return false;
}

/** Starts parsing the server's messages in an unencrypted session. */
export function beginToRead(session: Session): void {
  session.answers = createAnswers();
}

const REFUSES_ENCRYPTION = "N".charCodeAt(0);
const TAKES_GSS = "G".charCodeAt(0);
const ONE_BYTE = new Uint8Array(1);

/** Handles the response to an encryption request: the session becomes opaque, or the client starts over in clear. */
function onEncryptionAnswer(loop: Loop, session: Session, server: End): void {
  const got = loop.sockets.receive(server.fd, ONE_BYTE);
  if (got === -1) return;
  const { client } = session;
  const [answer] = ONE_BYTE;
  if (got === 1 && answer !== REFUSES_ENCRYPTION) {
    const encryption = answer === TAKES_GSS ? "gss" : "tls";
    if (!mayPass(loop, session, encryption, null)) return;
    // GSS sends no certificate, so one long message less is expected.
    if (encryption === "gss") session.speeches = 1;
  }
  if (got !== 1 || loop.sockets.send(client.fd, ONE_BYTE, 1) !== 1) {
    return endSession(loop, session);
  }
  if (answer !== REFUSES_ENCRYPTION) {
    return openPump(loop, session, server);
  }
  session.stage = "opening";
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  look(loop, server, ONLY_ITS_END);
  look(loop, client, EVENT.readable);
}

/** Tries another server after a failed connect. Nothing has been sent to the client yet. */
export function failConnect(loop: Loop, session: Session): void {
  const { target } = session;
  if (target) noteFailure(session, target);
  leaveServer(loop, session);
  lead(loop, session);
}

function noteFailure(session: Session, { member, host, port }: Target): void {
  session.failed.add(member);
  session.trouble = `node ${member} can't be reached at ${host} port ${port}`;
}

/** Routes a session again if it is still connecting. Otherwise terminates it. */
export function uproot(loop: Loop, session: Session): void {
  if (session.stage !== "connecting") {
    return cutSession(loop, session, "epoch_over");
  }
  leaveServer(loop, session);
  lead(loop, session);
}

function leaveServer(loop: Loop, session: Session): void {
  leaveLogin(loop, session);
  if (session.server) loop.poller.remove(session.server.fd);
  session.server = null;
  session.target = null;
}

/** Ends or reroutes the sessions that the routing table no longer allows. */
export function endOldSessions(loop: Loop): void {
  const { epoch, readers } = loop.table;
  for (const session of [...loop.sessions]) {
    const { target } = session;
    if (target === null || session.stage === "cancelling") continue;
    const mayLive = target.epoch === 0
      ? readers.includes(target.member)
      : target.epoch === epoch;
    if (!mayLive) uproot(loop, session);
  }
}

/** Refuses a client whose wait has timed out. */
export function refuseLate(loop: Loop, session: Session): void {
  const { trouble, awaitsLogin } = session;
  if (awaitsLogin) return refuse(loop, session, "logins_full");
  const isKnown = trouble !== "" && loop.table.why === "" && isTrusted(loop);
  if (isKnown) refuse(loop, session, "unreachable", trouble);
  else refuse(loop, session, "wait_timeout");
}

/** Refuses a client with an ErrorResponse. */
export function refuse(
  loop: Loop,
  session: Session,
  reason: RefusalReason,
  detail = "",
): void {
  loop.counters.refused[reason] += 1;
  const refusal = refusalOf(loop, session, reason, detail);
  logLine(loop, "info", "The router refused a client", {
    client: session.from,
    door: session.door,
    reason,
    detail: refusal.message,
  });
  if (session.asksEncryption && !session.server) {
    return declineEncryption(loop, session, refusal);
  }
  loop.sockets.send(
    session.client.fd,
    ...sized(encodeRefusal(refusal)),
  );
  endSession(loop, session);
}

/** A client that requests encryption can display an error only after the request is declined. */
function declineEncryption(
  loop: Loop,
  session: Session,
  refusal: Refusal,
): void {
  stopWaiting(loop, session);
  if (
    loop.sockets.send(
      session.client.fd,
      Uint8Array.of(REFUSES_ENCRYPTION),
      1,
    ) !== 1
  ) {
    return endSession(loop, session);
  }
  session.stage = "refusing";
  session.held = encodeRefusal(refusal);
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  look(loop, session.client, EVENT.readable);
}

/** Sends the pending refusal once the client has sent its unencrypted startup packet. */
export function endOnRefusal(loop: Loop, session: Session): void {
  if (loop.sockets.receive(session.client.fd, loop.buffer) > 0) {
    loop.sockets.send(session.client.fd, ...sized(session.held));
  }
  endSession(loop, session);
}

function sized(bytes: Uint8Array): [Uint8Array, number] {
  return [bytes, bytes.length];
}

function refusalOf(
  loop: Loop,
  { door }: Session,
  reason: RefusalReason,
  detail: string,
): Refusal {
  const { settings, table } = loop;
  const again = "Try again; pgraft ctl status shows the cluster.";
  switch (reason) {
    case "wait_timeout": {
      const what = door === "read_write"
        ? "no primary takes sessions"
        : "no node can be read";
      const why = isTrusted(loop)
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
