import { EMPTY_TABLE, type RouteTable, type Target } from "../routes/mod.ts";
import type { Answers } from "../wire/mod.ts";
import { type Access, createAccess } from "./hba_check.ts";
import type { Libc } from "./libc.ts";
import {
  type Door,
  type EndingReason,
  ENDINGS,
  type Lease,
  type LoopNews,
  type LoopSettings,
  type RefusalReason,
  REFUSALS,
} from "./messages.ts";
import { createPoller, type Poller } from "./poller.ts";
import type { Board } from "./shared_state.ts";
import { type Address, createSockets, type Sockets } from "./sockets.ts";

/** One of a session's two connections. */
export interface End {
  readonly fd: number;
  /** The epoll interest mask. */
  interest: number;
  /** Bytes not yet written to this socket. */
  pending: Uint8Array | null;
  /** When the socket last accepted pending bytes. */
  tookMs: number;
  /** Whether the peer has shut down writing. */
  hasEnded: boolean;
}

/** The stage of a session. */
export type Stage =
  /** Reading the client's startup packet. */
  | "opening"
  /** In the waiting room. */
  | "waiting"
  /** Connecting to the server. */
  | "connecting"
  /** The client asked for encryption, and the server has not answered. */
  | "asking"
  /** Relaying in both directions. */
  | "open"
  /** The client gets an error as soon as its startup packet arrives. */
  | "refusing"
  /** The connection carries a cancel request. */
  | "cancelling"
  | "closed";

/** A client connection and its server connection. */
export interface Session {
  readonly id: number;
  readonly door: Door;
  /** The client's host and port, for the log. */
  from: string;
  /** The client's IP address. */
  host: string;
  /** The quota slot of the client's address. */
  slot: number;
  readonly client: End;
  server: End | null;
  stage: Stage;
  /** Bytes from the client that are not forwarded yet. */
  held: Uint8Array;
  /** Whether a PROXY header is expected next. */
  awaitsHeader: boolean;
  /** Whether the held bytes are an encryption request. */
  asksEncryption: boolean;
  target: Target | null;
  /** The parser of server messages; null in an encrypted session. */
  answers: Answers | null;
  /** Whether the session holds a unit of the "opening" quota. */
  hasOpening: boolean;
  /** Whether the session holds a login slot. */
  hasLogin: boolean;
  /** Whether the session waits only for a login slot. */
  awaitsLogin: boolean;
  /**
   * For encrypted logins: whether the client has sent data since the last long server response, and the count of
   * those.
   */
  hasAsked: boolean;
  speeches: number;
  /** Whether the session's cancel key is in the shared filter. */
  hasKey: boolean;
  /** The deadline of the current stage. */
  deadlineMs: number;
  /** When the search for a server began; 0 before that. */
  seekingMs: number;
  /** The earliest time of the next connect attempt. */
  retryMs: number;
  /** Why the last connect failed; empty if none did. */
  trouble: string;
  /** The members that were unreachable. */
  readonly failed: Set<number>;
  /** The time of the last traffic. */
  movedMs: number;
  /** Whether the client of a cancel request has disconnected. The request continues. */
  isClientGone: boolean;
  /** The last cancel request for this session, or null. */
  cancel: Cancel | null;
}

/** A cancel request under way. */
export interface Cancel {
  readonly id: number;
  readonly pid: number;
  readonly packet: Uint8Array;
  /** The target session, if unencrypted, and its ReadyForQuery count when the request arrived. */
  readonly aim:
    | { readonly session: Session; readonly readyCount: number }
    | null;
  /** The primary for which the request is held until the verdict. */
  held: Target | null;
  /** The number of connections that are forwarding the request. */
  carriers: number;
  /** Called when all is done. */
  readonly onDone: () => void;
}

/** A server connection that forwards a cancel request. */
export interface Carrier {
  readonly end: End;
  readonly cancel: Cancel;
  readonly deadlineMs: number;
}

/** The counters of a loop. */
export interface Counters {
  accepted: number;
  longestWaitEverMs: number;
  heldCancels: number;
  droppedCancels: number;
  readonly refused: Record<RefusalReason, number>;
  readonly ended: Record<EndingReason, number>;
  /** Bytes from clients and from servers. A typed array avoids allocating a number on each update. */
  readonly bytes: Float64Array;
}

/** One of a router's loops. */
export interface Loop {
  /** The loop's index. Loop 0 listens. */
  readonly index: number;
  /** The state shared with the other loops. */
  readonly board: Board;
  readonly libc: Libc;
  readonly sockets: Sockets;
  readonly poller: Poller;
  readonly settings: LoopSettings;
  readonly access: Access;
  readonly tell: (news: LoopNews) => void;
  /** The receive buffer for all sockets. */
  readonly buffer: Uint8Array;
  readonly sessions: Set<Session>;
  /** The waiting room, in order of arrival. */
  readonly waiting: Set<Session>;
  /** The pending cancel requests of this loop, by id. */
  readonly cancels: Map<number, Cancel>;
  readonly carriers: Set<Carrier>;
  readonly listeners: Map<number, Door>;
  /** The listen address of each port, kept while the router is drained. */
  readonly addresses: Record<Door, Address | null>;
  readonly counters: Counters;
  /** The number of loops when this one last requested another. */
  toldLoops: number;
  /** Whether all sessions were established at the last sweep, and no client has arrived since. */
  isCalm: boolean;
  table: RouteTable;
  lease: Lease;
  /** Whether a lease renewal has been requested. */
  isLeaseWanted: boolean;
  isDrained: boolean;
  /** Whether a login slot was released since the waiting sessions were last retried. */
  isLoginFree: boolean;
  /** The time of this iteration. */
  nowMs: number;
  nextId: number;
  /** When accepting resumes after file descriptors ran out; 0 if not paused. */
  pausedUntilMs: number;
  /** How many lines may still be logged in this second, and when that ends. */
  logLeft: number;
  logUntilMs: number;
}

const BUFFER_BYTES = 64 * 1024;

/** A loop's index and the state it shares with the other loops. */
export interface LoopPlace {
  readonly index: number;
  readonly board: Board;
}

/** Makes a loop without sessions. */
export function createLoop(
  libc: Libc,
  { index, board }: LoopPlace,
  settings: LoopSettings,
  tell: (news: LoopNews) => void,
): Loop {
  const zeros = <K extends string>(keys: readonly K[]): Record<K, number> =>
    Object.fromEntries(keys.map((key) => [key, 0])) as Record<K, number>;
  return {
    index,
    board,
    libc,
    sockets: createSockets(libc),
    poller: createPoller(libc),
    settings,
    access: createAccess(settings.access),
    tell,
    buffer: new Uint8Array(BUFFER_BYTES),
    sessions: new Set(),
    waiting: new Set(),
    cancels: new Map(),
    carriers: new Set(),
    listeners: new Map(),
    addresses: { ...settings.listen },
    counters: {
      accepted: 0,
      longestWaitEverMs: 0,
      heldCancels: 0,
      droppedCancels: 0,
      refused: zeros(REFUSALS),
      ended: zeros(ENDINGS),
      bytes: new Float64Array(2),
    },
    toldLoops: 0,
    isCalm: true,
    table: EMPTY_TABLE,
    lease: { untilMs: 0, renewMs: 0 },
    isLeaseWanted: false,
    isDrained: false,
    isLoginFree: false,
    nowMs: libc.nowMs(),
    nextId: 1,
    pausedUntilMs: 0,
    logLeft: 0,
    logUntilMs: 0,
  };
}

/** Creates an endpoint and registers it with the poller. */
export function addEnd(
  loop: Loop,
  fd: number,
  interest: number,
  handler: (events: number) => void,
): End {
  loop.poller.add(fd, interest, handler);
  const { nowMs } = loop;
  return { fd, interest, pending: null, tookMs: nowMs, hasEnded: false };
}

/** Changes the epoll interest of an endpoint. */
export function look(loop: Loop, end: End, interest: number): void {
  if (end.interest === interest) return;
  end.interest = interest;
  loop.poller.change(end.fd, interest);
}

/** Closes a session in any stage and releases its quotas. */
export function endSession(loop: Loop, session: Session): void {
  if (session.stage === "closed") return;
  session.stage = "closed";
  leavePlace(loop, session);
  leaveOpening(loop, session);
  leaveLogin(loop, session);
  forgetKey(loop, session);
  if (!session.isClientGone) loop.poller.remove(session.client.fd);
  if (session.server) loop.poller.remove(session.server.fd);
  session.server = null;
  loop.sessions.delete(session);
  loop.board.leave(loop.index);
  stopWaiting(loop, session);
}

/** Stops counting a session towards max_connections. */
export function leavePlace({ board }: Loop, session: Session): void {
  if (session.seekingMs > 0) board.unplace();
  session.seekingMs = 0;
}

/** Releases the session's unit of the "opening" quota. */
export function leaveOpening({ board }: Loop, session: Session): void {
  if (session.hasOpening) board.addresses.release("opening", session.slot);
  session.hasOpening = false;
}

/** Releases the session's login slot. Another login may start in the same iteration. */
export function leaveLogin(loop: Loop, session: Session): void {
  if (!session.hasLogin) return;
  session.hasLogin = false;
  loop.board.addresses.release("logins", session.slot);
  loop.isLoginFree = true;
}

function forgetKey({ board }: Loop, { hasKey, answers }: Session): void {
  if (hasKey && answers) board.keys.remove(answers.pid, answers.key);
}

/** Removes a session from the waiting room, if it is there. */
export function stopWaiting({ board, waiting }: Loop, session: Session): void {
  if (waiting.delete(session)) {
    board.addresses.release("waiting", session.slot);
  }
}

const LOG_LINES_PER_S = 20;

/** Logs a line, rate-limited so that a flood of clients does not flood the log. */
export function logLine(
  loop: Loop,
  level: "debug" | "info" | "warning",
  message: string,
  fields: Readonly<Record<string, unknown>>,
): void {
  if (loop.nowMs >= loop.logUntilMs) {
    loop.logUntilMs = loop.nowMs + 1000;
    loop.logLeft = LOG_LINES_PER_S;
  }
  if (loop.logLeft === 0) return;
  loop.logLeft -= 1;
  loop.tell({ kind: "log", level, message, fields });
}

/** Terminates an established session and counts the reason. */
export function cutSession(
  loop: Loop,
  session: Session,
  reason: EndingReason,
): void {
  loop.counters.ended[reason] += 1;
  const { from, target, door } = session;
  endSession(loop, session);
  const level = reason === "cancelled_wait" ? "warning" : "debug";
  logLine(loop, level, "The router terminated a session", {
    client: from,
    door,
    member: target?.member ?? 0,
    reason,
  });
}
