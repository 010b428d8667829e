import { CANCEL_REQUEST } from "../../../pg/protocol/mod.ts";
import type { RoutingTarget } from "../routes/mod.ts";
import {
  bytesOfRawText,
  rawInteger,
  rawIntegerAt,
  type RawText,
} from "../wire/mod.ts";
import type {
  CancelLookup,
  CancelLookupResult,
  CancelRequest,
  CancelVerdict,
} from "./messages.ts";
import { POLL_EVENT } from "./poller.ts";
import { HANGUP_ONLY } from "./relay.ts";
import {
  addEndpoint,
  type CancelConnection,
  closeRouterSession,
  type PendingCancel,
  releaseLoginSlot,
  releaseSessionSlot,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";

/** The limit of pending cancel requests. More are dropped, which PostgreSQL's protocol allows. */
const MAX_CANCELS = 1000;

/**
 * Forwards a cancel request to the server of its target session. An unknown key may belong to a TLS session, whose
 * key the router cannot see. Such requests go, rate-limited, to the servers with TLS sessions, which check the key. A
 * request for a primary is held while the backend waits for standbys: PostgreSQL would report success for a commit
 * that no standby has (T1).
 */
export function beginCancel(
  loop: RouterLoop,
  session: RouterSession,
  { pid, key }: Omit<CancelRequest, "packet">,
): void {
  const request = { pid, key, packet: session.held };
  const targetSession = findTargetSession(loop, request);
  if (!mayBegin(loop, session, targetSession, request)) {
    loop.counters.droppedCancels += 1;
    return closeRouterSession(loop, session);
  }
  if (session.server) loop.poller.remove(session.server.fd);
  releaseLoginSlot(loop, session);
  session.server = null;
  session.target = null;
  session.stage = "cancelling";
  session.deadlineMs = Infinity;
  releaseSessionSlot(loop, session);
  setPollInterest(loop, session.client, HANGUP_ONLY);
  const onDone = (): void => closeRouterSession(loop, session);
  const cancel = registerCancel(loop, request, targetSession, onDone);
  if (targetSession?.target) {
    return dispatchCancel(loop, cancel, [targetSession.target]);
  }
  if (loop.shared.loops() === 1) {
    return dispatchCancel(loop, cancel, hiddenTargets(loop));
  }
  loop.emit({ kind: "seek", id: cancel.id, ...request });
}

/** Whether to process a cancel request at all. This keeps floods away from other threads and from the servers. */
function mayBegin(
  { cancels, shared, nowMs }: RouterLoop,
  { slot }: RouterSession,
  targetSession: RouterSession | null,
  { pid, key }: CancelRequest,
): boolean {
  if (cancels.size >= MAX_CANCELS) return false;
  if (targetSession) return !isNeedless(targetSession, cancels);
  return shared.keys.mayHave(pid, key) ||
    shared.quotas.claimCancel(slot, nowMs);
}

/** Whether no statement of the client is on a server, or a request for the same statement has not ended yet. */
function isNeedless(
  { parser, cancel, stage }: RouterSession,
  cancels: RouterLoop["cancels"],
): boolean {
  return stage !== "open" || cancel !== null && cancels.has(cancel.id) &&
      cancel.aim?.readyCount === parser?.readyCount;
}

/** Adopts another loop's cancel request if its target session is in this loop, and reports the result. */
export function adoptCancel(
  loop: RouterLoop,
  { asker, id, ...request }: CancelRequest & CancelLookup,
): void {
  const isFull = loop.cancels.size >= MAX_CANCELS;
  const targetSession = isFull ? null : findTargetSession(loop, request);
  const target = targetSession?.target ?? null;
  const targets = target === null ? hiddenTargets(loop) : [];
  loop.emit({ kind: "sought", asker, id, isTaken: target !== null, targets });
  if (targetSession === null || target === null) return;
  const onDone = (): void => loop.emit({ kind: "errand_done", asker, id });
  if (isNeedless(targetSession, loop.cancels)) return onDone();
  dispatchCancel(loop, registerCancel(loop, request, targetSession, onDone), [
    target,
  ]);
}

/** If no other loop adopted a cancel request, forwards it to all servers that have sessions with unknown keys. */
export function applyCancelLookup(
  loop: RouterLoop,
  id: number,
  { isTaken, targets }: CancelLookupResult,
): void {
  const cancel = loop.cancels.get(id);
  if (!cancel || isTaken) return;
  dispatchCancel(loop, cancel, distinct([...hiddenTargets(loop), ...targets]));
}

/** Finishes a cancel request that another loop adopted. */
export function finishAdoptedCancel(loop: RouterLoop, id: number): void {
  const cancel = loop.cancels.get(id);
  if (cancel) endIfDone(loop, cancel);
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
  { pid, packet }: CancelRequest,
  targetSession: RouterSession | null,
  onDone: () => void,
): PendingCancel {
  const key = targetSession?.readable?.backendKey ?? null;
  const cancel: PendingCancel = {
    id: loop.nextId++,
    ...key === null ? { pid, packet } : cancelOfMovedSession(key),
    aim: targetSession === null ? null : {
      session: targetSession,
      readyCount: targetSession.parser?.readyCount ?? 0,
    },
    held: null,
    connections: 0,
    onDone,
  };
  loop.cancels.set(cancel.id, cancel);
  if (targetSession) targetSession.cancel = cancel;
  return cancel;
}

/** The client of a session that has moved still has the key of its first server. */
function cancelOfMovedSession(
  key: RawText,
): Pick<PendingCancel, "pid" | "packet"> {
  const head = rawInteger(key.length + 8, 4) + rawInteger(CANCEL_REQUEST, 4);
  return { pid: rawIntegerAt(key, 0), packet: bytesOfRawText(head + key) };
}

/** Forwards a request to standbys at once. For a primary, holds it and requests a verdict. */
function dispatchCancel(
  loop: RouterLoop,
  cancel: PendingCancel,
  targets: readonly RoutingTarget[],
): void {
  for (const target of targets) {
    if (target.epoch === 0) forwardCancel(loop, cancel, target);
    else {
      cancel.held = target;
      loop.emit({ kind: "cancel", id: cancel.id, target, pid: cancel.pid });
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
  { pid, key }: Pick<CancelRequest, "pid" | "key">,
): RouterSession | null {
  if (!loop.shared.keys.mayHave(pid, key)) return null;
  for (const session of loop.sessions) {
    const { parser } = session;
    if (parser && parser.pid === pid && parser.key === key) return session;
  }
  return null;
}

/**
 * The servers on which this loop has sessions with unknown keys. A load balancer may also deliver a request for a
 * session of another node's router, so behind one this returns every server with a session here.
 */
function hiddenTargets({ sessions, settings }: RouterLoop): RoutingTarget[] {
  const hidden = [...sessions].filter(({ stage, parser }) =>
    stage === "open" && (parser === null || settings.proxyProtocol)
  );
  return distinct(hidden.flatMap(({ target }) => target ?? []));
}

function distinct(targets: readonly RoutingTarget[]): RoutingTarget[] {
  return [
    ...new Map(
      targets.map((target) => [`${target.member} ${target.epoch}`, target]),
    ).values(),
  ];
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
    const { packet } = cancel;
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
