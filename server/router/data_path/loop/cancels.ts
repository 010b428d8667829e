/**
 * Routes cancel requests. A request arrives on a new connection, possibly at another loop or router than its session,
 * so the session is looked up first. A request for the primary is then held while its backend waits for synchronous
 * standbys, because a cancelled wait reports the commit as successful (T1 in docs/internals/rules.md).
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  encodeRawMessage,
  rawInteger,
  rawTextOf,
} from "../../../../pg/protocol/mod.ts";
import { POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { CancelLookupResult, CancelVerdict, HeldCancel } from "../questions.ts";
import { isPrimaryTarget, type RoutingTarget } from "../route_table.ts";
import type { PendingCancel } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import type { CancelRequest } from "../wire/startup.ts";
import { cancelUnsentRequest } from "./cancel_unsent.ts";

/** The limit of pending cancel requests. More are dropped, which PostgreSQL's protocol allows. */
const MAX_CANCELS = 1000;

/**
 * Carries out a client's cancel request. Its session may be in any loop of any router. If none knows the key, it may
 * belong to a TLS passthrough session, so the request goes to the servers that have such sessions.
 */
export function beginCancel(session: Session, request: CancelRequest): void {
  const { loop, quotas } = session;
  const { cancels, counters, shared } = loop;
  // Requests need no login, so the limits keep floods away from other threads, routers and servers. A key that may
  // be this router's is exempt from the address's quota; any other uses some of it up.
  const isAdmitted = cancels.size < MAX_CANCELS &&
    (shared.cancelKeys.mayContain(request) || shared.quotas.claimCancel(quotas.addressSlot, loop.nowMs));
  if (!isAdmitted) {
    counters.dropped_cancels += 1;
    return session.close();
  }
  session.disconnectServer();
  session.quotas.releaseSession();
  session.enter("cancelling", Infinity);
  session.client.watch(POLL_EVENT.peerEnded);
  const onDone = (): void => session.close();
  const owner = findSessionByKey(loop, request);
  if (owner) return cancelStatement(owner, request, onDone);

  const cancel = register(loop, request, null, onDone);
  loop.main.ask({ kind: "cancel", ...request }, (answer) => {
    const { isTaken, members }: CancelLookupResult = JSON.parse(present(answer, "the result of a lookup"));
    if (isTaken) return finishIfDone(loop, cancel);
    if (members.length === 0) counters.dropped_cancels += 1;
    dispatch(loop, cancel, loop.table.servers.filter(({ member }) => members.includes(member)));
  });
}

/**
 * Carries out a request that another loop or router has received, if its session is here. Answers when that is done.
 * Otherwise it answers with the servers of this loop's TLS passthrough sessions, whose keys are unknown.
 */
export function adoptCancel(
  loop: Loop,
  request: CancelRequest,
  answer: (result: Partial<CancelLookupResult>) => void,
): void {
  const owner = findSessionByKey(loop, request);
  if (owner) return cancelStatement(owner, request, () => answer({ isTaken: true }));

  const members = new Set<MemberId>();
  for (const { stage, protocol, target } of loop.sessions) {
    const isPassthrough = protocol === null;
    if (stage === "open" && isPassthrough && target) members.add(target.member);
  }
  answer({ members: [...members] });
}

function findSessionByKey(loop: Loop, request: CancelRequest): Session | undefined {
  if (!loop.shared.cancelKeys.mayContain(request)) return undefined;
  return loop.sessions.values().find(({ protocol }) =>
    protocol?.backend.pid === request.pid && protocol.backend.key === request.key
  );
}

/** Cancels the current statement of one of this loop's sessions. */
function cancelStatement(session: Session, request: CancelRequest, onDone: () => void): void {
  const protocol = present(session.protocol, "the messages of a session with a cancel key");
  const { loop, stage, target } = session;
  const previous = session.cancel;
  // The number of ReadyForQuery messages so far identifies the running statement.
  const { readyCount } = protocol.backend;
  const isRepeated = previous !== null && loop.cancels.has(previous) && previous.statement?.readyCount === readyCount;

  // While a session is paused for a planned stop, its statement is still unread in the client's socket.
  const isAboutToBeHeld = loop.isHolding && (stage === "inspecting" || session.isIdle);
  if (protocol.move || isAboutToBeHeld) {
    cancelUnsentRequest(session);
    return onDone();
  }
  // Outside the relay, a cancel request could only hit one of the router's own queries.
  if (stage !== "open" || !target) return onDone();
  if (isRepeated || loop.cancels.size >= MAX_CANCELS) {
    loop.counters.dropped_cancels += 1;
    return onDone();
  }

  // After a move, the client still has the key of its first backend.
  session.cancel = register(loop, protocol.movedKey ?? request, { session, readyCount }, onDone);
  dispatch(loop, session.cancel, [target]);
}

function register(
  loop: Loop,
  request: CancelRequest,
  statement: PendingCancel<Session>["statement"],
  onDone: () => void,
): PendingCancel<Session> {
  const cancel = { request, statement, heldFor: null, connections: new Map(), onDone };
  loop.cancels.add(cancel);
  return cancel;
}

/**
 * Forwards a request to standbys at once. For a primary it is held while the backend waits for standbys: PostgreSQL
 * would report success for a commit that no standby has.
 */
function dispatch(loop: Loop, cancel: PendingCancel<Session>, targets: readonly RoutingTarget[]): void {
  for (const target of targets) {
    if (!isPrimaryTarget(target)) {
      forward(loop, cancel, target);
      continue;
    }
    cancel.heldFor = target;
    const question: HeldCancel = { kind: "held_cancel", epoch: target.epoch, pid: cancel.request.pid };
    loop.main.ask(question, (verdict) => applyVerdict(loop, cancel, verdict as CancelVerdict));
  }
  finishIfDone(loop, cancel);
}

/** Forwards or drops a held request according to its {@linkcode CancelVerdict}. */
function applyVerdict(loop: Loop, cancel: PendingCancel<Session>, verdict: CancelVerdict): void {
  const { heldFor } = cancel;
  // The request is not held, for example because `dropOldCancels` has preceded the answer.
  if (!heldFor) return;
  cancel.heldFor = null;
  if (verdict === "after_wait") loop.counters.delayed_cancels += 1;
  const isEpochOpen = verdict !== "over" && heldFor.epoch === loop.table.epoch;
  if (isEpochOpen && isSameStatementRunning(cancel, verdict)) forward(loop, cancel, heldFor);
  finishIfDone(loop, cancel);
}

/** Whether a held request would still hit the statement that it was meant for, and not the session's next one. */
function isSameStatementRunning({ statement }: PendingCancel<Session>, verdict: CancelVerdict): boolean {
  // The router can't see a passthrough session's statements, so after any wait it assumes a new one.
  if (statement === null) return verdict === "at_once";
  const { session, readyCount } = statement;
  return session.stage === "open" && session.protocol?.backend.readyCount === readyCount;
}

/** Drops held requests whose epoch has ended. */
export function dropOldCancels(loop: Loop): void {
  for (const cancel of loop.cancels) {
    if (cancel.heldFor?.epoch !== loop.table.epoch) applyVerdict(loop, cancel, "over");
  }
}

/** Sends the request on a new connection and waits until the server closes it. */
function forward(loop: Loop, cancel: PendingCancel<Session>, target: RoutingTarget): void {
  const { pid, key } = cancel.request;
  const packet = encodeRawMessage(
    "",
    rawInteger(CANCEL_REQUEST) + rawInteger(pid) + rawTextOf(Uint8Array.fromHex(key)),
  );
  const socket = loop.poller.connect(target, (events) => {
    if (!socket) return;
    // The first event ends the connect. After the send, the only event left is the close by the server.
    const hasConnected = (events & POLL_EVENT.writable) !== 0 && loop.poller.tcp.isConnected(socket.fd);
    if (hasConnected && socket.sendAtOnce(bytesOfRawText(packet))) socket.watch(POLL_EVENT.peerEnded);
    else disconnect(loop, cancel, socket);
  });
  // Cancelling is best effort, so a failed connect is not retried.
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

function disconnect(loop: Loop, cancel: PendingCancel<Session>, socket: Socket): void {
  cancel.connections.delete(socket);
  loop.poller.remove(socket);
  finishIfDone(loop, cancel);
}

function finishIfDone(loop: Loop, cancel: PendingCancel<Session>): void {
  const isPending = cancel.heldFor !== null || cancel.connections.size > 0;
  if (isPending) return;
  // Only the call that removes the request reports it, so `onDone` runs once.
  if (loop.cancels.delete(cancel)) cancel.onDone();
}
