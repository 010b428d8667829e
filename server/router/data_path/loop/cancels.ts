/**
 * Routes cancel requests. A request arrives on a new connection, possibly at another loop or router than its session,
 * so the session is looked up first. A request for the primary is then held while its backend waits for synchronous
 * standbys (T1 in docs/internals/rules.md).
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  encodeRawMessage,
  errorResponse,
  rawInteger,
  type RawText,
  rawTextOf,
  READY_FOR_QUERY,
} from "../../../../pg/protocol/mod.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { CancelLookupResult } from "../questions.ts";
import type { RoutingTarget } from "../route_table.ts";
import { FrontendParser } from "../wire/frontend_parser.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { snapshotOfSession } from "./inspecting.ts";
import type { ReadableSession } from "../state/readable_session.ts";
import type { Loop, PendingCancel, Session } from "../state/session.ts";

/** The limit of pending cancel requests. More are dropped, which PostgreSQL's protocol allows. */
const MAX_CANCELS = 1000;
const CANCELLED = "canceling statement due to user request";
const BEGINS_TRANSACTION = /(?:begin|start)\b/i;

/**
 * Carries out a client's cancel request. Its session may be in any loop of any router. If none knows the key, it may
 * belong to a TLS passthrough session, so the request goes to the servers that have such sessions.
 */
export function beginCancel(session: Session, request: CancelRequest): void {
  const { loop, slot } = session;
  const { cancels, counters, shared } = loop;
  // Requests need no login, so the limits keep floods away from other threads, routers and servers.
  const isAdmitted = cancels.size < MAX_CANCELS && (shared.mayHaveKey(request) || shared.claimCancel(slot, loop.nowMs));
  if (!isAdmitted) {
    counters.dropped_cancels += 1;
    return session.close();
  }
  session.disconnectServer();
  session.releaseSessionSlot();
  session.enter("cancelling", Infinity);
  session.client.watch(POLL_EVENT.peerEnded);
  const onDone = (): void => session.close();
  if (cancelOwnSession(loop, request, onDone)) return;
  const cancel = register(loop, request, null, onDone);
  loop.ask({ kind: "cancel", ...request }, (answer) => {
    const { isTaken, members }: CancelLookupResult = JSON.parse(present(answer, "the result of a lookup"));
    if (isTaken) return finishIfDone(loop, cancel);
    if (members.length === 0) counters.dropped_cancels += 1;
    dispatch(loop, cancel, loop.table.servers.filter(({ member }) => members.includes(member)));
  });
}

/**
 * Carries out a request that another loop or router has received, if its session is here. Answers when that is done.
 */
export function adoptCancel(
  loop: Loop,
  request: CancelRequest,
  answer: (result: Partial<CancelLookupResult>) => void,
): void {
  if (cancelOwnSession(loop, request, () => answer({ isTaken: true }))) return;

  const members = new Set<MemberId>();
  for (const { stage, readable, target } of loop.sessions) {
    if (stage === "open" && !readable && target) members.add(target.member);
  }
  answer({ members: [...members] });
}

/** Handles a request for one of this loop's sessions. Returns false if none has the request's key. */
function cancelOwnSession(loop: Loop, request: CancelRequest, onDone: () => void): boolean {
  if (!loop.shared.mayHaveKey(request)) return false;
  const session = loop.sessions.values().find(({ readable }) =>
    readable?.backend.pid === request.pid && readable.backend.key === request.key
  );
  if (!session?.readable) return false;
  cancelStatement(session, session.readable, request, onDone);
  return true;
}

function cancelStatement(
  session: Session,
  readable: ReadableSession,
  request: CancelRequest,
  onDone: () => void,
): void {
  const { loop, stage, cancel: previous, target } = session;
  const { readyCount } = readable.backend;
  const isRepeated = previous !== null && loop.cancels.has(previous) && previous.statement?.readyCount === readyCount;
  if (isRepeated) loop.counters.dropped_cancels += 1;

  const isAboutToBeHeld = loop.isHolding && (stage === "inspecting" || session.isIdle);
  if (readable.move || isAboutToBeHeld) {
    cancelHeldRequest(session);
    return onDone();
  }
  if (stage !== "open" || !target || isRepeated || loop.cancels.size >= MAX_CANCELS) return onDone();

  // After a move, the client still has the key of its first backend.
  session.cancel = register(loop, readable.movedKey ?? request, { session, readyCount }, onDone);
  dispatch(loop, session.cancel, [target]);
}

/**
 * Cancels what the client of a held session has sent, if anything. No server has seen it. If it is one complete request
 * that begins no transaction, the router answers as a server would. Otherwise the session ends, because what follows
 * would run outside its transaction.
 */
function cancelHeldRequest(session: Session): void {
  const { loop: { poller: { buffer } }, client } = session;
  const size = client.receive();
  if (size <= 0) return;
  const sent = new FrontendParser();
  sent.parse(buffer, size);
  // A new parser has already counted one request, the startup packet.
  const isOneRequest = sent.requestCount === 2 && !sent.isUnsynced && sent.framing.isBetweenMessages;
  const request = rawTextOf(buffer, 0, size);
  const isAlone = isOneRequest && client.receive() === WOULD_BLOCK;

  if (!isAlone || mayBeginTransaction(session, request)) {
    return session.terminate("not_moved", {
      code: "57014",
      message: `pgraft: ${CANCELLED}, while a transaction or a pipeline was held for a planned stop`,
      hint: "None of it has run. Connect again.",
    });
  }
  const answer = errorResponse({ severity: "ERROR", sqlState: "57014", message: CANCELLED }) + READY_FOR_QUERY;
  if (!client.sendAtOnce(bytesOfRawText(answer))) session.close();
}

/** Whether a request, or a prepared statement that it names, may begin a transaction. */
function mayBeginTransaction(session: Session, request: RawText): boolean {
  const snapshot = snapshotOfSession(session);
  if (!snapshot || BEGINS_TRANSACTION.test(request)) return true;
  const names = new Set(request.split("\0"));
  return snapshot.statements.some(({ name, text }) => names.has(name) && BEGINS_TRANSACTION.test(text));
}

function register(
  loop: Loop,
  request: CancelRequest,
  statement: PendingCancel["statement"],
  onDone: () => void,
): PendingCancel {
  const cancel = { request, statement, heldFor: null, connections: new Map(), onDone };
  loop.cancels.add(cancel);
  return cancel;
}

/**
 * Forwards a request to standbys at once. For a primary it is held while the backend waits for standbys: PostgreSQL
 * would report success for a commit that no standby has (T1).
 */
function dispatch(loop: Loop, cancel: PendingCancel, targets: readonly RoutingTarget[]): void {
  for (const target of targets) {
    const { epoch } = target;
    if (epoch === 0) forward(loop, cancel, target);
    else {
      cancel.heldFor = target;
      loop.ask(
        { kind: "held_cancel", epoch, pid: cancel.request.pid },
        (verdict) => applyVerdict(loop, cancel, verdict),
      );
    }
  }
  finishIfDone(loop, cancel);
}

/** Forwards or drops a held request according to its {@linkcode CancelVerdict}. */
function applyVerdict(loop: Loop, cancel: PendingCancel, verdict: string | null): void {
  const { heldFor, statement } = cancel;
  if (!heldFor) return;
  cancel.heldFor = null;
  if (verdict === "after_wait") loop.counters.held_cancels += 1;
  // The session's next statement must not be cancelled.
  const isRunning = statement
    ? statement.session.stage === "open" && statement.session.readable?.backend.readyCount === statement.readyCount
    : verdict === "at_once";
  if (isRunning && verdict !== "over" && heldFor.epoch === loop.table.epoch) forward(loop, cancel, heldFor);
  finishIfDone(loop, cancel);
}

/** Drops held requests whose epoch has ended. */
export function dropOldCancels(loop: Loop): void {
  for (const cancel of loop.cancels) {
    if (cancel.heldFor?.epoch !== loop.table.epoch) applyVerdict(loop, cancel, "over");
  }
}

/** Sends the request on a new connection and waits until the server closes it. */
function forward(loop: Loop, cancel: PendingCancel, target: RoutingTarget): void {
  const { pid, key } = cancel.request;
  const packet = encodeRawMessage(
    "",
    rawInteger(CANCEL_REQUEST) + rawInteger(pid) + rawTextOf(Uint8Array.fromHex(key)),
  );
  const socket = loop.poller.connect(target, (events) => {
    if (!socket) return;
    const isSent = events & POLL_EVENT.writable && loop.libc.isConnected(socket.fd) &&
      socket.sendAtOnce(bytesOfRawText(packet));
    if (isSent) socket.watch(POLL_EVENT.peerEnded);
    else disconnect(loop, cancel, socket);
  });
  if (socket) cancel.connections.set(socket, loop.nowMs + loop.settings.connectTimeoutMs);
}

/** Closes the connections whose deadline is not after `untilMs`. */
export function closeCancelConnections(loop: Loop, untilMs: number): void {
  for (const cancel of loop.cancels) {
    for (const [socket, deadlineMs] of cancel.connections) {
      if (deadlineMs <= untilMs) disconnect(loop, cancel, socket);
    }
  }
}

function disconnect(loop: Loop, cancel: PendingCancel, socket: Socket): void {
  cancel.connections.delete(socket);
  loop.poller.remove(socket);
  finishIfDone(loop, cancel);
}

function finishIfDone(loop: Loop, cancel: PendingCancel): void {
  if (cancel.heldFor === null && cancel.connections.size === 0 && loop.cancels.delete(cancel)) cancel.onDone();
}
