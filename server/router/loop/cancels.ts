import { CANCEL_REQUEST } from "../../../pg/protocol/mod.ts";
import { isCancellingRole, type RoutingTarget } from "../route_table.ts";
import {
  bytesOfRawText,
  rawInteger,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../wire/framing.ts";
import { formatCancelKey } from "../wire/startup.ts";
import type {
  CancelLookupResult,
  CancelRequest,
  CancelVerdict,
} from "./messages.ts";
import { HANGUP_ONLY } from "./relay.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  addEndpoint,
  type CancelConnection,
  closeRouterSession,
  disconnectServer,
  type PendingCancel,
  releaseSessionSlot,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import {
  cancelHeldRequest,
  hasUnansweredRequest,
  outcomeHint,
  terminateSession,
} from "./termination.ts";

/** The limit of pending cancel requests. More are dropped, which PostgreSQL's protocol allows. */
const MAX_CANCELS = 1000;

/**
 * Carries out a client's cancel request. Its session may be in any loop of any router. If none knows the key, it may
 * be that of a session whose TLS passes through, so the request goes to the servers that have such sessions.
 */
export function beginCancel(
  loop: RouterLoop,
  session: RouterSession,
  { pid, key }: CancelRequest,
): void {
  const request = { pid, key };
  const { cancels, shared, nowMs } = loop;
  // Requests need no login, so the limits keep floods away from other threads, routers and servers.
  const mayBegin = cancels.size < MAX_CANCELS &&
    (shared.keys.mayHave(pid, key) ||
      shared.quotas.claimCancel(session.slot, nowMs));
  if (!mayBegin) {
    loop.counters.droppedCancels += 1;
    return closeRouterSession(loop, session);
  }
  disconnectServer(loop, session);
  session.stage = "cancelling";
  session.deadlineMs = Infinity;
  releaseSessionSlot(loop, session);
  setPollInterest(loop, session.client, HANGUP_ONLY);
  const onDone = (): void => closeRouterSession(loop, session);
  if (cancelOwnSession(loop, request, onDone)) return;
  loop.emit({
    kind: "seek",
    id: registerCancel(loop, request, null, onDone).id,
    ...request,
  });
}

/** Carries out a request that another loop or router has got, if its session is here. Answers when that is done. */
export function adoptCancel(
  loop: RouterLoop,
  request: CancelRequest,
  answer: (result: CancelLookupResult) => void,
): void {
  const onDone = (): void => answer({ isTaken: true, members: [] });
  if (cancelOwnSession(loop, request, onDone)) return;
  const hidden = [...loop.sessions].filter(({ stage, parser }) =>
    stage === "open" && parser === null
  );
  answer({
    isTaken: false,
    members: [...new Set(hidden.flatMap(({ target }) => target?.member ?? []))],
  });
}

/** Returns false if this loop has no session with the request's key. */
function cancelOwnSession(
  loop: RouterLoop,
  request: CancelRequest,
  onDone: () => void,
): boolean {
  const session = findTargetSession(loop, request);
  if (session === null) return false;
  const { stage, cancel, parser, target, readable } = session;
  const readyCount = parser?.readyCount ?? 0;
  const isRepeated = cancel !== null && loop.cancels.has(cancel.id) &&
    cancel.aim?.readyCount === readyCount;
  if (isRepeated) loop.counters.droppedCancels += 1;
  if (stage !== "open") cancelHeldRequest(loop, session);
  if (
    stage !== "open" || !target || isRepeated ||
    loop.cancels.size >= MAX_CANCELS
  ) onDone();
  else {
    const own = readable?.backendKey
      ? requestOfBackend(readable.backendKey)
      : request;
    session.cancel = registerCancel(loop, own, { session, readyCount }, onDone);
    dispatchCancel(loop, session.cancel, [target]);
  }
  return true;
}

/** Cancels the statement of a moved session that is about to end. Its backend would not notice the end in time. */
function cancelRunningStatement(
  loop: RouterLoop,
  { readable, target }: RouterSession,
): void {
  if (!readable?.backendKey || !target) return;
  dispatchCancel(
    loop,
    registerCancel(loop, requestOfBackend(readable.backendKey), null, () => {}),
    [target],
  );
}

/** If no router has a request's session, forwards it to the servers that have sessions with unknown keys. */
export function applyCancelLookup(
  loop: RouterLoop,
  id: number,
  { isTaken, members }: CancelLookupResult,
): void {
  const cancel = loop.cancels.get(id);
  if (!cancel) return;
  if (isTaken) return endIfDone(loop, cancel);
  if (members.length === 0) loop.counters.droppedCancels += 1;
  dispatchCancel(
    loop,
    cancel,
    loop.table.servers.filter(({ member }) => members.includes(member)),
  );
}

/** Forwards or drops a held cancel request according to the verdict. */
export function applyCancelVerdict(
  loop: RouterLoop,
  id: number,
  verdict: CancelVerdict,
): void {
  const cancel = loop.cancels.get(id);
  const target = cancel?.held;
  if (!cancel || !target) return;
  cancel.held = null;
  if (verdict === "after_wait") loop.counters.heldCancels += 1;
  const isGone = cancel.aim === null
    ? verdict === "after_wait"
    : !isStatementRunning(cancel.aim);
  const isOver = verdict === "over" || target.epoch !== loop.table.epoch;
  if (!isOver && !isGone) forwardCancel(loop, cancel, target);
  endIfDone(loop, cancel);
}

/** Drops held requests whose epoch has ended. */
export function dropOldCancels(loop: RouterLoop): void {
  for (const cancel of [...loop.cancels.values()]) {
    if (!cancel.held || cancel.held.epoch === loop.table.epoch) continue;
    cancel.held = null;
    endIfDone(loop, cancel);
  }
}

function registerCancel(
  loop: RouterLoop,
  request: CancelRequest,
  aim: PendingCancel["aim"],
  onDone: () => void,
): PendingCancel {
  const cancel = {
    id: loop.nextId++,
    request,
    aim,
    held: null,
    connections: 0,
    onDone,
  };
  loop.cancels.set(cancel.id, cancel);
  return cancel;
}

/** The client of a session that has moved still has the key of its first server. */
function requestOfBackend(keyData: RawText): CancelRequest {
  return {
    pid: rawIntegerAt(keyData, 0),
    key: formatCancelKey(bytesOfRawText(keyData.slice(4))),
  };
}

function encodeCancelRequest({ pid, key }: CancelRequest): Uint8Array {
  const body = rawInteger(CANCEL_REQUEST, 4) + rawInteger(pid, 4) +
    rawTextOf(Uint8Array.fromHex(key));
  return bytesOfRawText(rawInteger(body.length + 4, 4) + body);
}

/**
 * Forwards a request to standbys at once. For a primary it is held while the backend waits for standbys: PostgreSQL
 * would report success for a commit that no standby has (T1).
 */
function dispatchCancel(
  loop: RouterLoop,
  cancel: PendingCancel,
  targets: readonly RoutingTarget[],
): void {
  for (const target of targets) {
    if (target.epoch === 0) forwardCancel(loop, cancel, target);
    else {
      cancel.held = target;
      loop.emit({
        kind: "cancel",
        id: cancel.id,
        target,
        pid: cancel.request.pid,
      });
    }
  }
  endIfDone(loop, cancel);
}

/** Whether the target statement is still running. The session's next statement must not be cancelled. */
function isStatementRunning(
  { session, readyCount }: NonNullable<PendingCancel["aim"]>,
): boolean {
  return session.stage === "open" &&
    session.parser?.readyCount === readyCount;
}

function findTargetSession(
  loop: RouterLoop,
  { pid, key }: CancelRequest,
): RouterSession | null {
  if (!loop.shared.keys.mayHave(pid, key)) return null;
  for (const session of loop.sessions) {
    const { parser } = session;
    if (parser && parser.pid === pid && parser.key === key) return session;
  }
  return null;
}

/** Sends the request on a new connection and waits until the server closes it. */
function forwardCancel(
  loop: RouterLoop,
  cancel: PendingCancel,
  target: RoutingTarget,
): void {
  const fd = loop.sockets.connect(target);
  if (fd === null) return;
  const end = addEndpoint(loop, fd, POLL_EVENT.writable, (events) => {
    const packet = encodeCancelRequest(cancel.request);
    const isSent = events & POLL_EVENT.writable &&
      loop.sockets.isConnected(fd) &&
      loop.sockets.send(fd, packet, packet.length) === packet.length;
    if (isSent) setPollInterest(loop, end, HANGUP_ONLY);
    else closeCancelConnection(loop, connection);
  });
  const deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  const connection: CancelConnection = { end, cancel, deadlineMs };
  cancel.connections += 1;
  loop.cancelConnections.add(connection);
}

/** Closes a cancel connection. The request is finished when its last connection closes. */
export function closeCancelConnection(
  loop: RouterLoop,
  connection: CancelConnection,
): void {
  loop.cancelConnections.delete(connection);
  loop.poller.remove(connection.end.fd);
  connection.cancel.connections -= 1;
  endIfDone(loop, connection.cancel);
}

function endIfDone(loop: RouterLoop, cancel: PendingCancel): void {
  if (cancel.held !== null || cancel.connections > 0) return;
  if (loop.cancels.delete(cancel.id)) cancel.onDone();
}

/** Ends a moved session whose role cancels by process ID, and cancels its statement, as the role may have meant to. */
export function endIfPidIsStale(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const { readable, stage } = session;
  if (
    !readable?.backendKey ||
    !isCancellingRole(loop.table, readable.login?.user ?? "")
  ) return;
  if (stage === "open" && hasUnansweredRequest(session)) {
    cancelRunningStatement(loop, session);
  }
  terminateSession(loop, session, "lost_state", {
    code: "57P01",
    message:
      "pgraft: this session has moved to another server and has another process ID, but its role cancels statements by process ID",
    hint: outcomeHint(session),
  });
}
