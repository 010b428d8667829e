import type { Target } from "../routes/mod.ts";
import type {
  CancelRequest,
  CancelVerdict,
  Errand,
  Sought,
} from "./messages.ts";
import { EVENT } from "./poller.ts";
import { ONLY_ITS_END } from "./relay.ts";
import {
  addEnd,
  type Cancel,
  type Carrier,
  endSession,
  leaveLogin,
  leavePlace,
  look,
  type Loop,
  type Session,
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
  loop: Loop,
  session: Session,
  { pid, key }: Omit<CancelRequest, "packet">,
): void {
  const request = { pid, key, packet: session.held };
  const aimed = aimOf(loop, request);
  if (!mayBegin(loop, session, aimed, request)) {
    loop.counters.droppedCancels += 1;
    return endSession(loop, session);
  }
  if (session.server) loop.poller.remove(session.server.fd);
  leaveLogin(loop, session);
  session.server = null;
  session.target = null;
  session.stage = "cancelling";
  session.deadlineMs = Infinity;
  leavePlace(loop, session);
  look(loop, session.client, ONLY_ITS_END);
  const onDone = (): void => endSession(loop, session);
  const cancel = enterCancel(loop, request, aimed, onDone);
  if (aimed?.target) return direct(loop, cancel, [aimed.target]);
  if (loop.board.loops() === 1) {
    return direct(loop, cancel, hiddenTargets(loop));
  }
  loop.tell({ kind: "seek", id: cancel.id, ...request });
}

/** Whether to process a cancel request at all. This keeps floods away from other threads and from the servers. */
function mayBegin(
  { cancels, board, nowMs }: Loop,
  { slot }: Session,
  aimed: Session | null,
  { pid, key }: CancelRequest,
): boolean {
  if (cancels.size >= MAX_CANCELS) return false;
  if (aimed) return !isUnderWay(aimed, cancels);
  return board.keys.mayHave(pid, key) ||
    board.addresses.claimCancel(slot, nowMs);
}

/** Whether a request for the same statement has not ended yet. */
function isUnderWay(
  { answers, cancel }: Session,
  cancels: Loop["cancels"],
): boolean {
  return cancel !== null && cancels.has(cancel.id) &&
    cancel.aim?.readyCount === answers?.readyCount;
}

/** Adopts another loop's cancel request if its target session is in this loop, and reports the result. */
export function takeOverCancel(
  loop: Loop,
  { asker, id, ...request }: CancelRequest & Errand,
): void {
  const isFull = loop.cancels.size >= MAX_CANCELS;
  const aimed = isFull ? null : aimOf(loop, request);
  const target = aimed?.target ?? null;
  const targets = target === null ? hiddenTargets(loop) : [];
  loop.tell({ kind: "sought", asker, id, isTaken: target !== null, targets });
  if (aimed === null || target === null) return;
  const onDone = (): void => loop.tell({ kind: "errand_done", asker, id });
  if (isUnderWay(aimed, loop.cancels)) return onDone();
  direct(loop, enterCancel(loop, request, aimed, onDone), [target]);
}

/** If no other loop adopted a cancel request, forwards it to all servers that have sessions with unknown keys. */
export function goOnSeeking(
  loop: Loop,
  id: number,
  { isTaken, targets }: Sought,
): void {
  const cancel = loop.cancels.get(id);
  if (!cancel || isTaken) return;
  direct(loop, cancel, distinct([...hiddenTargets(loop), ...targets]));
}

/** Finishes a cancel request that another loop adopted. */
export function endErrand(loop: Loop, id: number): void {
  const cancel = loop.cancels.get(id);
  if (cancel) endIfDone(loop, cancel);
}

/** Forwards or drops a held cancel request according to the verdict. */
export function judgeCancel(
  loop: Loop,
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
    : !isStillAtIt(cancel.aim);
  const isOver = verdict === "over" || target.epoch !== loop.table.epoch;
  if (!isOver && !isGone) carry(loop, cancel, target);
  endIfDone(loop, cancel);
}

/** Drops held requests whose epoch has ended. */
export function dropOldCancels(loop: Loop): void {
  for (const cancel of [...loop.cancels.values()]) {
    if (!cancel.held || cancel.held.epoch === loop.table.epoch) continue;
    cancel.held = null;
    endIfDone(loop, cancel);
  }
}

function enterCancel(
  loop: Loop,
  { pid, packet }: CancelRequest,
  aimed: Session | null,
  onDone: () => void,
): Cancel {
  const cancel: Cancel = {
    id: loop.nextId++,
    pid,
    packet,
    aim: aimed === null ? null : {
      session: aimed,
      readyCount: aimed.answers?.readyCount ?? 0,
    },
    held: null,
    carriers: 0,
    onDone,
  };
  loop.cancels.set(cancel.id, cancel);
  if (aimed) aimed.cancel = cancel;
  return cancel;
}

/** Forwards a request to standbys at once. For a primary, holds it and requests a verdict. */
function direct(
  loop: Loop,
  cancel: Cancel,
  targets: readonly Target[],
): void {
  for (const target of targets) {
    if (target.epoch === 0) carry(loop, cancel, target);
    else {
      cancel.held = target;
      loop.tell({ kind: "cancel", id: cancel.id, target, pid: cancel.pid });
    }
  }
  endIfDone(loop, cancel);
}

/** Whether the target statement is still running. The session's next statement must not be cancelled. */
function isStillAtIt(
  { session, readyCount }: NonNullable<Cancel["aim"]>,
): boolean {
  return session.stage === "open" &&
    session.answers?.readyCount === readyCount;
}

function aimOf(
  loop: Loop,
  { pid, key }: Pick<CancelRequest, "pid" | "key">,
): Session | null {
  if (!loop.board.keys.mayHave(pid, key)) return null;
  for (const session of loop.sessions) {
    const { answers } = session;
    if (answers && answers.pid === pid && answers.key === key) return session;
  }
  return null;
}

/**
 * The servers on which this loop has sessions with unknown keys. A load balancer may also deliver a request for a
 * session of another node's router, so behind one this returns every server with a session here.
 */
function hiddenTargets({ sessions, settings }: Loop): Target[] {
  const hidden = [...sessions].filter(({ stage, answers }) =>
    stage === "open" && (answers === null || settings.proxyProtocol)
  );
  return distinct(hidden.flatMap(({ target }) => target ?? []));
}

function distinct(targets: readonly Target[]): Target[] {
  return [
    ...new Map(
      targets.map((target) => [`${target.member} ${target.epoch}`, target]),
    ).values(),
  ];
}

/** Sends the request on a new connection and waits until the server closes it. */
function carry(loop: Loop, cancel: Cancel, target: Target): void {
  const fd = loop.sockets.connect(target);
  if (fd === null) return;
  const end = addEnd(loop, fd, EVENT.writable, (events) => {
    const { packet } = cancel;
    const isSent = events & EVENT.writable && loop.sockets.isConnected(fd) &&
      loop.sockets.send(fd, packet, packet.length) === packet.length;
    if (isSent) look(loop, end, ONLY_ITS_END);
    else dropCarrier(loop, carrier);
  });
  const deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  const carrier: Carrier = { end, cancel, deadlineMs };
  cancel.carriers += 1;
  loop.carriers.add(carrier);
}

/** Closes a cancel connection. The request is finished when its last connection closes. */
export function dropCarrier(loop: Loop, carrier: Carrier): void {
  loop.carriers.delete(carrier);
  loop.poller.remove(carrier.end.fd);
  carrier.cancel.carriers -= 1;
  endIfDone(loop, carrier.cancel);
}

function endIfDone(loop: Loop, cancel: Cancel): void {
  if (cancel.held !== null || cancel.carriers > 0) return;
  if (loop.cancels.delete(cancel.id)) cancel.onDone();
}
