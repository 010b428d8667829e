import type { HostPort, Lsn } from "../../../base/mod.ts";
import type { Epoch, MemberId } from "../../../pg/cluster/mod.ts";
import type { RouterStage } from "../../../pg/policy/mod.ts";
import {
  EMPTY_ROUTING_TABLE,
  type RoutingTable,
  type RoutingTarget,
} from "../route_table.ts";
import type { DatabaseMoveFacts } from "../scripts/database_facts.ts";
import type { SessionSnapshot } from "../scripts/inspect_session.ts";
import {
  type MoveObstacle,
  type RouterScript,
  ServerRefusal,
} from "../scripts/line.ts";
import type { SessionCredential } from "../scripts/scram.ts";
import type { BackendParser } from "../wire/backend_parser.ts";
import {
  decodeRawText,
  type MessageFraming,
  type RawText,
} from "../wire/framing.ts";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import type { StartupParameters } from "../wire/startup.ts";
import { createHbaCheck, type HbaCheck } from "./hba_check.ts";
import {
  type CancelRequest,
  CLIENT_REFUSAL_REASONS,
  type ClientRefusalReason,
  type LoopQuestion,
  type LoopSettings,
  type PortKind,
  type RouteLease,
  SESSION_END_REASONS,
  type SessionEndReason,
  type StopProgress,
  type ThreadEvent,
} from "./messages.ts";
import type { SharedState } from "./shared_state.ts";
import {
  createPoller,
  createSockets,
  type Libc,
  type Poller,
} from "./sockets.ts";
import {
  type RouterCertificates,
  type TlsSockets,
  withTls,
} from "./tls_sockets.ts";

/** One of a session's two connections. */
export interface Endpoint {
  readonly fd: number;
  /** The epoll interest mask. */
  interest: number;
  /** Bytes not yet written to this socket. */
  pending: Uint8Array | null;
  /** When the socket last accepted pending bytes. */
  lastWriteMs: number;
  /** Whether the peer has shut down writing. */
  hasEnded: boolean;
}

/** Shared by all sessions, because even an empty array takes 200 bytes. */
export const NOTHING_HELD: Uint8Array = new Uint8Array();

/** The stage of a session. */
export type SessionStage =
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
  /** The router ends the client's TLS, and makes the handshakes or checks the password. */
  | "negotiating"
  /** The router asks the idle session for its state. */
  | "inspecting"
  /** The client is not read until a planned stop is over. */
  | "held"
  /** The session was held, and its server is gone. It waits for another. */
  | "parked"
  /** The router logs in there, and rebuilds the session's state. */
  | "restoring"
  /** The client gets an error as soon as its startup packet arrives. */
  | "refusing"
  /** The connection carries a cancel request. */
  | "cancelling"
  | "closed";

/** What the router keeps of a session whose messages it can read. */
export interface ReadableSession {
  readonly frontend: FrontendParser;
  /** The client's startup packet. */
  readonly startup: RawText;
  /** Null if that can't be parsed. */
  readonly login: StartupParameters | null;
  /** Null until the login has ended. */
  credential: SessionCredential | null;
  /** The body of the present server's BackendKeyData, if the client has that of an earlier one. */
  backendKey: RawText | null;
  /** The result of an inspection since which the client has sent nothing. */
  inspected: SessionSnapshot | MoveObstacle | null;
  /** The custom settings that earlier moves have carried. Without its library, PostgreSQL no longer lists such a one. */
  carried: readonly RawText[];
  /** Whether the style of dates or strings has changed since the client has prepared a statement. */
  hasNewStyle: boolean;
  /** Whether it has moved, and a definition in its database reads `currval`. */
  mayMissSequence: boolean;
  /** The parameters that a move has changed. They go with the next answer, because an idle client expects nothing. */
  untold: RawText;
  /** Set while the rest of a request is skipped that was cancelled before it reached a server. */
  skipped: MessageFraming | null;
  /** What the client has sent after that request. */
  unsent: RawText;
  /** Set from the hold until the session goes on or ends. */
  move: SessionMove | null;
}

/** A session on its way to another server. */
interface SessionMove {
  /** The epoch of the primary that the session leaves; 0 for a standby. */
  readonly epoch: Epoch;
  /** Whether the client has sent something, and so waits. */
  isWanted: boolean;
  /** How often a server could not be reached or was not ready, and the last reason. */
  failures: number;
  failure: string;
}

/** A planned stop, as far as one loop has followed it. */
export interface LoopStop {
  readonly id: string;
  members: readonly MemberId[];
  /** `over`: sessions go on, although the stop may still be pending. */
  stage: RouterStage | "over";
  /** Since when only the routers are waited for; null before that. */
  preparedMs: number | null;
  /** When the hold began. */
  holdMs: number;
}

/** One look at the sessions on some members, for a survey or before a hold. */
export interface InspectionRound {
  readonly startMs: number;
  readonly verdicts: Map<RouterSession, MoveObstacle | "movable">;
  /** By role and database, what a session has found there. */
  readonly databases: Map<string, { facts: DatabaseMoveFacts | null }>;
  /** The queries that wait for its end. */
  readonly surveys: number[];
}

/** A client connection and its server connection. */
export interface RouterSession {
  readonly id: number;
  readonly portKind: PortKind;
  /** The client's host and port, for the log. */
  from: string;
  /** The client's IP address. */
  host: string;
  /** The quota slot of the client's address. */
  slot: number;
  readonly client: Endpoint;
  server: Endpoint | null;
  stage: SessionStage;
  /** Bytes from the client that are not forwarded yet. */
  held: Uint8Array;
  /** Whether a PROXY header is expected next. */
  awaitsHeader: boolean;
  /** Whether the held bytes are an encryption request. */
  asksEncryption: boolean;
  /** Whether the router has agreed to a request for TLS. A server that gets the handshake must be asked too. */
  hasAgreedToTls: boolean;
  /** The connection that a reader has, while it tries to get one to a standby. */
  formerServer: Endpoint | null;
  target: RoutingTarget | null;
  /** The parser of server messages; null where the encryption passes through. */
  parser: BackendParser | null;
  /** Set with `parser`. */
  readable: ReadableSession | null;
  /** Whether the router ends the session's TLS, and has its own to the server. */
  hasTls: boolean;
  /** What the router itself is doing on the session's connections. */
  script: RouterScript<void> | null;
  /** What the session's next statement must see; null for whatever its server has. */
  readAfter: Lsn | "latest" | null;
  /** When the client's open transaction or request began. */
  busySinceMs: number;
  /** Whether the session holds a unit of the "opening" quota. */
  hasOpening: boolean;
  /** Whether the session holds a login slot. */
  hasLogin: boolean;
  /** Whether its relayed login waits for the client, and for how long its login has done so. */
  isClientsTurn: boolean;
  silentMs: number;
  /** Whether the session waits only for a login slot. */
  awaitsLogin: boolean;
  /**
   * For encrypted logins: whether the client has sent data since the last long server response, and the count of
   * those.
   */
  hasAsked: boolean;
  longResponses: number;
  /** Whether the session's cancel key is in the shared filter. */
  hasKey: boolean;
  /** The deadline of the current stage. */
  deadlineMs: number;
  /** When the search for a server began; 0 before that. */
  routingSinceMs: number;
  /** The earliest time of the next connect attempt. */
  retryMs: number;
  /** Why the last connect failed; empty if none did. */
  connectError: string;
  /** The members that were unreachable. */
  failed: readonly MemberId[];
  /** The time of the last traffic. */
  lastTrafficMs: number;
  /** Whether the client of a cancel request has disconnected. The request continues. */
  isClientGone: boolean;
  /** The last cancel request for this session, or null. */
  cancel: PendingCancel | null;
}

/** A cancel request under way. */
export interface PendingCancel {
  readonly id: number;
  readonly request: CancelRequest;
  /** The target session, if readable, and its ReadyForQuery count when the request arrived. */
  readonly aim:
    | { readonly session: RouterSession; readonly readyCount: number }
    | null;
  /** The primary for which the request is held until the verdict. */
  held: RoutingTarget | null;
  /** The number of connections that are forwarding the request. */
  connections: number;
  /** Called when all is done. */
  readonly onDone: () => void;
}

/** A server connection that forwards a cancel request. */
export interface CancelConnection {
  readonly end: Endpoint;
  readonly cancel: PendingCancel;
  readonly deadlineMs: number;
}

/** The counters of a loop. */
interface LoopCounters {
  accepted: number;
  longestWaitEverMs: number;
  heldCancels: number;
  droppedCancels: number;
  moved: number;
  readonly refused: Record<ClientRefusalReason, number>;
  readonly ended: Record<SessionEndReason, number>;
  /** Bytes from clients and from servers. A typed array avoids allocating a number on each update. */
  readonly bytes: Float64Array;
}

/** One of a router's loops. */
export interface RouterLoop {
  /** The loop's index. Loop 0 listens. */
  readonly index: number;
  /** The state shared with the other loops. */
  readonly shared: SharedState;
  readonly libc: Libc;
  readonly sockets: TlsSockets;
  readonly poller: Poller;
  readonly settings: LoopSettings;
  readonly access: HbaCheck;
  readonly emit: (event: ThreadEvent) => void;
  /** The receive buffer for all sockets. */
  readonly buffer: Uint8Array;
  readonly sessions: Set<RouterSession>;
  /** The waiting room, in order of arrival. */
  readonly waiting: Set<RouterSession>;
  /** The sessions that are parked or being restored. */
  readonly moving: Set<RouterSession>;
  /** The handlers of the main thread's pending answers, by question. */
  readonly questions: Map<number, (answer: string | null) => void>;
  /** The last planned stop. */
  stop: LoopStop | null;
  round: InspectionRound | null;
  /** The sessions whose inspection has begun outside a hold. */
  readonly inspecting: Set<RouterSession>;
  /** The last progress that the main thread was told. */
  progress: StopProgress | null;
  /**
   * While sessions are inspected or held, this is called before a client is read and after its server was. If it
   * returns true, the client is not read.
   */
  onTraffic: ((session: RouterSession) => boolean) | null;
  /** Since when the table has named its present primary. */
  primarySinceMs: number;
  /** Since when it has named its present standbys. */
  standbysSinceMs: number;
  /** The roles that this loop has reported as cancelling by process ID, and that the table does not have yet. */
  readonly reportedRoles: Set<string>;
  /** The pending cancel requests of this loop, by id. */
  readonly cancels: Map<number, PendingCancel>;
  readonly cancelConnections: Set<CancelConnection>;
  readonly listeners: Map<number, PortKind>;
  /** The listen address of each port, kept while the router is drained. */
  readonly addresses: Record<PortKind, HostPort | null>;
  readonly counters: LoopCounters;
  /** The number of loops when this one last requested another. */
  loopsAtLastRequest: number;
  /** Whether all sessions were established at the last sweep, and no client has arrived since. */
  isCalm: boolean;
  table: RoutingTable;
  certificates: RouterCertificates | null;
  lease: RouteLease;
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
export interface LoopIdentity {
  readonly index: number;
  readonly shared: SharedState;
}

/** Makes a loop without sessions. */
export function createRouterLoop(
  libc: Libc,
  { index, shared }: LoopIdentity,
  settings: LoopSettings,
  emit: (event: ThreadEvent) => void,
): RouterLoop {
  const zeros = <K extends string>(keys: readonly K[]): Record<K, number> =>
    Object.fromEntries(keys.map((key) => [key, 0])) as Record<K, number>;
  const sockets = withTls(createSockets(libc));
  return {
    index,
    shared,
    libc,
    sockets,
    poller: createPoller(libc, sockets.forget),
    settings,
    access: createHbaCheck(settings.access),
    emit,
    buffer: new Uint8Array(BUFFER_BYTES),
    sessions: new Set(),
    waiting: new Set(),
    moving: new Set(),
    questions: new Map(),
    stop: null,
    round: null,
    inspecting: new Set(),
    progress: null,
    onTraffic: null,
    primarySinceMs: 0,
    standbysSinceMs: 0,
    reportedRoles: new Set(),
    cancels: new Map(),
    cancelConnections: new Set(),
    listeners: new Map(),
    addresses: { ...settings.listen },
    counters: {
      accepted: 0,
      longestWaitEverMs: 0,
      heldCancels: 0,
      droppedCancels: 0,
      moved: 0,
      refused: zeros(CLIENT_REFUSAL_REASONS),
      ended: zeros(SESSION_END_REASONS),
      bytes: new Float64Array(2),
    },
    loopsAtLastRequest: 0,
    isCalm: true,
    table: EMPTY_ROUTING_TABLE,
    certificates: null,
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

/** Whether the sessions that a planned stop concerns are being held. */
export function isHolding(stop: LoopStop | null): boolean {
  return stop?.stage === "holding" || stop?.stage === "held";
}

/** Creates an endpoint and registers it with the poller. */
export function addEndpoint(
  loop: RouterLoop,
  fd: number,
  interest: number,
  handler: (events: number) => void,
): Endpoint {
  loop.poller.add(fd, interest, handler);
  const { nowMs } = loop;
  return { fd, interest, pending: null, lastWriteMs: nowMs, hasEnded: false };
}

/** Changes the epoll interest of an endpoint. */
export function setPollInterest(
  loop: RouterLoop,
  end: Endpoint,
  interest: number,
): void {
  if (end.interest === interest) return;
  end.interest = interest;
  loop.poller.change(end.fd, interest);
}

/** Closes a session in any stage and releases its quotas. */
export function closeRouterSession(
  loop: RouterLoop,
  session: RouterSession,
): void {
  if (session.stage === "closed") return;
  session.stage = "closed";
  releaseSessionSlot(loop, session);
  releaseStartupSlot(loop, session);
  releaseLoginSlot(loop, session);
  forgetKey(loop, session);
  if (!session.isClientGone) loop.poller.remove(session.client.fd);
  if (session.server) loop.poller.remove(session.server.fd);
  if (session.formerServer) loop.poller.remove(session.formerServer.fd);
  session.server = session.formerServer = null;
  session.script = null;
  logFailedLogin(loop, session);
  loop.sessions.delete(session);
  loop.moving.delete(session);
  loop.shared.releaseClient(loop.index);
  leaveWaitingRoom(loop, session);
}

/** PostgreSQL's own log has only the router's address. */
function logFailedLogin(
  loop: RouterLoop,
  { parser, readable, from }: RouterSession,
): void {
  if (!parser?.loginError) return;
  logRateLimited(loop, "info", "A login failed", {
    client: from,
    user: readable?.login?.user,
    database: readable?.login?.database,
    detail: decodeRawText(new ServerRefusal(parser.loginError).message),
  });
}

/** Stops counting a session towards max_connections. */
export function releaseSessionSlot(
  { shared }: RouterLoop,
  session: RouterSession,
): void {
  if (session.routingSinceMs > 0) shared.releaseSession();
  session.routingSinceMs = 0;
}

/** Releases the session's unit of the "opening" quota. */
export function releaseStartupSlot(
  { shared }: RouterLoop,
  session: RouterSession,
): void {
  if (session.hasOpening) shared.quotas.release("opening", session.slot);
  session.hasOpening = false;
}

/** Releases the session's login slot. Another login may start in the same iteration. */
export function releaseLoginSlot(
  loop: RouterLoop,
  session: RouterSession,
): void {
  if (!session.hasLogin) return;
  session.hasLogin = false;
  loop.shared.quotas.release("logins", session.slot);
  loop.isLoginFree = true;
}

function forgetKey(
  { shared }: RouterLoop,
  { hasKey, parser }: RouterSession,
): void {
  if (hasKey && parser) shared.keys.remove(parser.pid, parser.key);
}

/** Removes a session from the waiting room, if it is there. */
export function leaveWaitingRoom(
  { shared, waiting }: RouterLoop,
  session: RouterSession,
): void {
  if (waiting.delete(session)) {
    shared.quotas.release("waiting", session.slot);
  }
}

const LOG_LINES_PER_S = 20;

/** Logs a line, rate-limited so that a flood of clients does not flood the log. */
export function logRateLimited(
  loop: RouterLoop,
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
  loop.emit({ kind: "log", level, message, fields });
}

/** Closes a session's connection to its server. */
export function disconnectServer(
  loop: RouterLoop,
  session: RouterSession,
): void {
  releaseLoginSlot(loop, session);
  if (session.server) loop.poller.remove(session.server.fd);
  session.server = null;
  session.target = null;
}

/** Asks the main thread, which always answers in a bounded time. */
export function askMainThread(
  loop: RouterLoop,
  question: LoopQuestion,
  onAnswer: (answer: string | null) => void,
): void {
  const id = loop.nextId++;
  loop.questions.set(id, onAnswer);
  loop.emit({ kind: "question", id, question });
}
