import { present } from "../../../../base/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  encodeRawMessage,
  errorResponse,
  rawInteger,
  rawTextOf,
  READY_FOR_QUERY,
} from "../../../../pg/protocol/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { FrontendParser } from "../wire/parsers.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { snapshotOfSession } from "./inspecting.ts";
import { WOULD_BLOCK } from "../io/libc.ts";
import type { CancelLookupResult } from "./messages.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { Loop, PendingCancel, Session } from "./state.ts";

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
  if (cancels.size >= MAX_CANCELS || !shared.mayHaveKey(request) && !shared.claimCancel(slot, loop.nowMs)) {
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
    if (isTaken) return endIfDone(loop, cancel);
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
  const members = [...loop.sessions].flatMap(({ stage, readable, target }) =>
    stage === "open" && !readable && target ? target.member : []
  );
  answer({ members: [...new Set(members)] });
}

/** Returns false if this loop has no session with the request's key. */
function cancelOwnSession(loop: Loop, request: CancelRequest, onDone: () => void): boolean {
  if (!loop.shared.mayHaveKey(request)) return false;
  const session = loop.sessions.values().find(({ readable }) =>
    readable?.backend.pid === request.pid && readable.backend.key === request.key
  );
  if (!session?.readable) return false;
  const { stage, cancel, target, readable: { movedKey, backend: { readyCount } } } = session;
  const isRepeated = cancel !== null && loop.cancels.has(cancel) && cancel.aim?.readyCount === readyCount;
  if (isRepeated) loop.counters.dropped_cancels += 1;
  const isHeld = session.readable.move || loop.isHolding && (stage === "inspecting" || session.isIdle);
  if (isHeld) cancelHeldRequest(session);
  if (isHeld || stage !== "open" || !target || isRepeated || loop.cancels.size >= MAX_CANCELS) onDone();
  else {
    session.cancel = register(loop, movedKey ?? request, { session, readyCount }, onDone);
    dispatch(loop, session.cancel, [target]);
  }
  return true;
}

/**
 * Cancels what the client of a held session has sent, if anything. No server has seen it. If it is one whole request
 * that begins no transaction, the router answers as a server would. Otherwise the session ends, because what follows
 * would run outside its transaction.
 */
function cancelHeldRequest(session: Session): void {
  const { loop: { poller: { buffer } }, client } = session;
  const got = client.receive();
  if (got <= 0) return;
  const sent = new FrontendParser();
  sent.parse(buffer, got);
  const request = rawTextOf(buffer, 0, got);
  const names = new Set(request.split("\0"));
  const used = snapshotOfSession(session)?.statements.filter(({ name }) => names.has(name));
  const isAlone = sent.requestCount === 2 && !sent.isUnsynced && sent.framing.isBetweenMessages &&
    client.receive() === WOULD_BLOCK;
  if (!isAlone || !used || [request, ...used.map(({ text }) => text)].some((text) => BEGINS_TRANSACTION.test(text))) {
    return session.terminate("not_moved", {
      code: "57014",
      message: `pgraft: ${CANCELLED}, while a transaction or a pipeline was held for a planned stop`,
      hint: "None of it has run. Connect again.",
    });
  }
  const answer = errorResponse({ severity: "ERROR", sqlState: "57014", message: CANCELLED }) + READY_FOR_QUERY;
  if (!client.sendAtOnce(bytesOfRawText(answer))) session.close();
}

function register(loop: Loop, request: CancelRequest, aim: PendingCancel["aim"], onDone: () => void): PendingCancel {
  const cancel = { request, aim, held: null, connections: new Map(), onDone };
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
      cancel.held = target;
      loop.ask(
        { kind: "held_cancel", epoch, pid: cancel.request.pid },
        (verdict) => applyVerdict(loop, cancel, verdict),
      );
    }
  }
  endIfDone(loop, cancel);
}

/** Forwards or drops a held request according to its {@linkcode CancelVerdict}. */
function applyVerdict(loop: Loop, cancel: PendingCancel, verdict: string | null): void {
  const { held, aim } = cancel;
  if (!held) return;
  cancel.held = null;
  if (verdict === "after_wait") loop.counters.held_cancels += 1;
  // The session's next statement must not be cancelled.
  const isRunning = aim
    ? aim.session.stage === "open" && aim.session.readable?.backend.readyCount === aim.readyCount
    : verdict === "at_once";
  if (isRunning && verdict !== "over" && held.epoch === loop.table.epoch) forward(loop, cancel, held);
  endIfDone(loop, cancel);
}

/** Drops held requests whose epoch has ended. */
export function dropOldCancels(loop: Loop): void {
  for (const cancel of loop.cancels) {
    if (cancel.held?.epoch !== loop.table.epoch) applyVerdict(loop, cancel, "over");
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
  endIfDone(loop, cancel);
}

function endIfDone(loop: Loop, cancel: PendingCancel): void {
  if (cancel.held === null && cancel.connections.size === 0 && loop.cancels.delete(cancel)) cancel.onDone();
}
