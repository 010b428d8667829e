/**
 * The state of an event loop and of its sessions. The other files of this folder are functions that take a session from
 * stage to stage:
 *
 * - A new client: `opening` → (`waiting`) → `connecting` → (`requesting_encryption` or `negotiating`) → `open`.
 * - A planned stop: `open` → `inspecting` → `open` → `held` → `parked` → `restoring` → `open`.
 *
 * Only the loop's own thread touches this state, so it needs no locks. What the loops share is in shared_state.ts.
 *
 * @module
 */
import { formatHostPort, type HostPort, messageOf } from "../../../../base/mod.ts";
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import type { RouterStage } from "../../../../pg/policy/mod.ts";
import { decodeRawText } from "../../../../pg/protocol/mod.ts";
import { Libc } from "../io/libc.ts";
import type { RouterCertificates } from "../io/openssl.ts";
import { CONNECTION_LOST, POLL_EVENT, Poller, type Socket, SocketConnection } from "../io/sockets.ts";
import type { HeldCancel, LoopQuestion, SessionAnswer } from "../questions.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTarget } from "../route_table.ts";
import type { DatabaseMoveFacts } from "../scripts/database_facts.ts";
import { NoResponseError, type RouterScript, ServerError } from "../scripts/exchange.ts";
import type { PasswordProof } from "../scripts/log_in.ts";
import type { MoveBlocker } from "../scripts/move_blocker.ts";
import { CLIENT_REFUSAL_REASONS, SESSION_END_REASONS, type SessionEndReason } from "../stats.ts";
import { defaultWaitTimeoutMs } from "../timeouts.ts";
import { type CancelRequest, type ClientRefusal, encodeClientRefusal } from "../wire/startup.ts";
import { HbaCheck } from "../hba_check.ts";
import type { LoopLogLevel, LoopSettings, RouteLease, ThreadEvent } from "../ipc/messages.ts";
import type { ReadableSession } from "./readable_session.ts";
import type { HandedClient, PortKind, SharedState } from "../ipc/shared_state.ts";

const LOG_LINES_PER_S = 20;
/** How much one script may read from a server. The results of an inspection are smaller. */
const MAX_SERVER_BYTES = 16 * 1024 * 1024;
/** How much it may read from a client. The limit is low, because that client has not logged in yet. */
const MAX_CLIENT_BYTES = 64 * 1024;
/** How many reads drain a client before a close. Unread data causes a reset, which may discard our error message. */
const MAX_DISCARDED_READS = 16;
/** Shared by all sessions, because even an empty array takes 200 bytes. */
export const NO_BYTES: Uint8Array = new Uint8Array();

/** The indexes of `Loop.bytes`. */
export const BYTES_FROM = { client: 0, server: 1 } as const;

type SessionStage =
  /** Reading the client's startup packet. */
  | "opening"
  /** In the waiting room. */
  | "waiting"
  /** Connecting to the server. */
  | "connecting"
  /** The client asked for encryption, and the server has not answered. */
  | "requesting_encryption"
  /** Relaying in both directions. */
  | "open"
  /** The router terminates the client's TLS, and runs the handshakes or checks the password. */
  | "negotiating"
  /** The router asks the idle session for its state. */
  | "inspecting"
  /** The client is not read until a planned stop is over. */
  | "held"
  /** The session was held, and has been disconnected from its server. It waits for another. */
  | "parked"
  /** The router logs in there, and rebuilds the session's state. */
  | "restoring"
  /** The client gets an error as soon as its startup packet arrives. */
  | "refusing"
  /** The connection carries a cancel request. */
  | "cancelling"
  | "closed";

/** A loop's view of a planned stop. Only holding.ts changes it. */
export interface LoopStop {
  readonly id: string;
  /** The members whose servers may stop. */
  readonly members: readonly MemberId[];
  /** In `over` the sessions are released, although the stop may still be pending. */
  stage: RouterStage | "over";
  /** Since when the stop waits only for the routers; null before that. */
  preparedMs: number | null;
  /** When the hold began. */
  holdMs: number;
}

/** One pass over the sessions on some members, for a survey or before a hold. */
export interface InspectionRound {
  readonly startMs: number;
  /** When it began, or an inspection last led to a verdict. */
  progressMs: number;
  readonly verdicts: Map<Session, MoveBlocker | "movable">;
  /** The sessions that had a held cursor at their last inspection. They get no verdict while they may close it. */
  readonly cursors: Map<Session, MoveBlocker>;
  /** The sessions whose inspection has begun. */
  readonly inspecting: Set<Session>;
  /** The callbacks of the surveys that wait for this round. */
  readonly surveys: ((survey: SessionAnswer["survey"]) => void)[];
}

/** A search of a database for move blockers. A node's agent runs it, while the sessions continue. */
export interface Search {
  /** The key in `Loop.searches`. */
  readonly key: string;
  readonly startedMs: number;
  result:
    | { readonly kind: "pending" }
    | { readonly kind: "failed"; readonly reason: string }
    | { readonly kind: "done"; readonly facts: DatabaseMoveFacts };
}

/** A cancel request in progress. */
export interface PendingCancel {
  readonly request: CancelRequest;
  /** The statement to cancel, identified by its session's ReadyForQuery count; null for TLS passthrough. */
  readonly statement: { readonly session: Session; readonly readyCount: number } | null;
  /** The primary for which the request is held until the verdict. */
  heldFor: RoutingTarget | null;
  /** The connections that are forwarding the request, each with its deadline. */
  readonly connections: Map<Socket, number>;
  readonly onDone: () => void;
}

function zeros<K extends string>(keys: readonly K[]): Record<K, number> {
  return Object.fromEntries(keys.map((key) => [key, 0])) as Record<K, number>;
}

function logLevelOf(reason: SessionEndReason): LoopLogLevel {
  if (reason === "cancelled_wait") return "warning";
  return reason === "not_moved" ? "info" : "debug";
}

/** One of a router's event loops. Each has a thread of its own. */
export class Loop {
  readonly libc = new Libc();
  readonly poller = new Poller(this.libc);
  readonly access: HbaCheck;
  /** The time of this iteration. */
  nowMs = this.libc.nowMs();

  // Written by commands.ts.
  certificates: RouterCertificates | null = null;
  table = EMPTY_ROUTING_TABLE;
  /** Since when the table has named its current primary, and its current standbys. */
  primarySinceMs = 0;
  standbysSinceMs = 0;
  /** Until then, the time that a session waits for a major upgrade does not count. */
  upgradeUntilMs = 0;
  /** Since when the table has listed each unfit standby. */
  unfitSinceMs: ReadonlyMap<MemberId, number> = new Map();

  readonly sessions = new Set<Session>();
  /** The waiting room, in order of arrival. */
  readonly waiting = new Set<Session>();
  /** The sessions that are parked or being restored. */
  readonly moving = new Set<Session>();
  readonly cancels = new Set<PendingCancel>();
  /** Whether all sessions were established at the last sweep, and no client has arrived since. */
  areAllEstablished = true;
  /** Whether a login slot was released since the waiting sessions were last retried. */
  wasLoginSlotReleased = false;
  /** Whether the router is about to stop, and so lets no transaction begin. */
  isShuttingDown = false;

  /** The last planned stop. */
  stop: LoopStop | null = null;
  /** The progress last sent to the main thread, as JSON. */
  reportedProgress = "";
  /** The inspection in progress. */
  round: InspectionRound | null = null;
  /** The searches of this round, or recent ones for readers, and how many have not ended. */
  readonly searches = new Map<string, Search>();
  pendingSearches = 0;
  /**
   * A hook of the relay, called before a client is read and after its server was. If it returns true, the client is not
   * read. holding.ts owns it while there is a `round`, and readers.ts otherwise.
   */
  onTraffic: ((session: Session) => boolean) | null = null;

  readonly counters = {
    accepted: 0,
    held_cancels: 0,
    dropped_cancels: 0,
    moved: 0,
    refused: zeros(CLIENT_REFUSAL_REASONS),
    ended: zeros(SESSION_END_REASONS),
  };
  /** The relayed bytes, indexed by {@linkcode BYTES_FROM}. A typed array avoids allocating a number on each update. */
  readonly bytes = new Float64Array(2);

  #lease: RouteLease = { untilMs: 0, renewMs: 0 };
  #isRenewalAsked = false;
  /** The handlers of the main thread's pending answers. */
  readonly #questions = new Map<number, (answer: string | null) => void>();
  #nextId = 1;
  /** How many lines may still be logged in this second, and when that ends. */
  #logLeft = 0;
  #logUntilMs = 0;

  constructor(
    readonly index: number,
    readonly shared: SharedState,
    public settings: LoopSettings,
    readonly emit: (event: ThreadEvent) => void,
  ) {
    this.access = new HbaCheck(settings.access);
  }

  /** Whether the routes were confirmed within the last election timeout. */
  get hasLease(): boolean {
    return this.nowMs < this.#lease.untilMs;
  }

  /** Whether the sessions that a planned stop concerns are being held. */
  get isHolding(): boolean {
    return this.stop?.stage === "holding" || this.stop?.stage === "held";
  }

  get waitTimeoutMs(): number {
    return this.settings.waitTimeoutMs ?? defaultWaitTimeoutMs(this.table.failoverTimeoutMs);
  }

  setLease(lease: RouteLease): void {
    this.#lease = lease;
    this.#isRenewalAsked = false;
  }

  /**
   * Picks a session's server; null if there is none. The primary is chosen only under a valid lease, and a server that
   * is about to stop never.
   */
  chooseTarget({ portKind, failedMembers }: Session): RoutingTarget | null {
    const { primary, standbys, fallback, lastResort } = this.table;
    const usable = (target?: RoutingTarget | null): RoutingTarget | null =>
      target && !failedMembers.includes(target.member) && !this.isAboutToStop(target) ? target : null;
    if (portKind === "read_write") return usable(this.#underLease(primary));
    for (let left = standbys.length; left > 0; left--) {
      const standby = usable(standbys[this.shared.nextRoundRobin(standbys.length)]);
      if (standby) return standby;
    }
    return usable(this.#underLease(fallback)) ?? usable(lastResort);
  }

  /** Whether a standby has been unfit for `failover_timeout`, so that its readers must leave. */
  isOverdue({ member }: RoutingTarget): boolean {
    return this.nowMs - (this.unfitSinceMs.get(member) ?? Infinity) >= this.table.failoverTimeoutMs;
  }

  /** A server that is fit to serve readers, according to routes that are known to be current. */
  firstFitServer(): RoutingTarget | null {
    return this.#underLease(this.table.standbys[0] ?? this.table.fallback);
  }

  /** Whether a server is about to stop as planned, so that no login may begin there. */
  isAboutToStop({ member }: RoutingTarget): boolean {
    return this.isHolding && !!this.stop?.members.includes(member);
  }

  /** Asks the main thread, which always answers. */
  ask(question: LoopQuestion | HeldCancel, onAnswer: (answer: string | null) => void): void {
    const id = this.#nextId++;
    this.#questions.set(id, onAnswer);
    this.emit({ kind: "question", id, question });
  }

  takeAnswer(id: number, answer: string | null): void {
    this.#questions.get(id)?.(answer);
    this.#questions.delete(id);
  }

  /** Logs through the main thread. The rate is limited, so that a flood of clients does not flood the log. */
  log(level: LoopLogLevel, message: string, fields: Record<string, unknown> = {}): void {
    if (this.nowMs >= this.#logUntilMs) {
      this.#logUntilMs = this.nowMs + 1000;
      this.#logLeft = LOG_LINES_PER_S;
    }
    if (this.#logLeft === 0) return;
    this.#logLeft -= 1;
    this.emit({ kind: "log", level, message, fields });
  }

  /** Returns the target if the lease is valid, and requests a renewal when one is due. */
  #underLease(target: RoutingTarget | null): RoutingTarget | null {
    if (!this.#isRenewalAsked && this.nowMs >= this.#lease.renewMs) {
      this.#isRenewalAsked = true;
      this.emit({ kind: "renew_lease" });
    }
    return this.hasLease ? target : null;
  }
}

/** A client connection and its server connection. */
export class Session {
  readonly portKind: PortKind;
  readonly client: Socket;
  /** The client's address, and the quota slot of that. */
  from: HostPort;
  slot: number;
  server: Socket | null = null;
  target: RoutingTarget | null = null;
  /** A reader's current connection, kept while it tries to connect to another server. */
  formerServer: Socket | null = null;
  stage: SessionStage = "opening";
  /** The deadline of the current stage. */
  deadlineMs = Infinity;
  /** What the router itself is doing on the session's connections. */
  script: RouterScript<void> | null = null;

  /** Bytes from the client that are not forwarded yet. In `refusing`, the error to send instead. */
  buffered = NO_BYTES;
  /** Whether a PROXY header is expected next. */
  awaitsProxyHeader: boolean;
  /** Whether the buffered bytes are an encryption request. */
  hasEncryptionRequest = false;
  /** The router's part in the client's TLS. Written by client_startup.ts. */
  clientTls:
    /** The client uses plaintext, or negotiates encryption with the server itself. */
    | "none"
    /**
     * The router has accepted an SSLRequest. If the handshake passes through, the server must get such a request too.
     */
    | "agreed"
    /** The router terminates TLS, and has its own TLS connection to the server. */
    | "terminated" = "none";
  /** Null if the encryption passes through. */
  readable: ReadableSession | null = null;

  /** When the search for a server began. It is positive exactly while the session counts towards max_connections. */
  routingSinceMs = 0;
  /** The earliest time of the next connect attempt. */
  retryMs = 0;
  /** Why the last connect failed; empty if none did. */
  connectError = "";
  /** The members that were unreachable. */
  failedMembers: readonly MemberId[] = [];

  /** Whether the session holds a unit of the "opening" quota. */
  #hasOpening = true;
  /** Its unit of the "logins" quota: `held` from the connect until authentication, `awaited` while none is free. */
  #loginSlot: "none" | "awaited" | "held" = "none";
  /** Whether its relayed login waits for the client. Written by relay.ts. */
  isClientsTurn = false;
  /** How long its login has waited for the client in total. Written by sweep.ts. */
  clientDelayMs = 0;
  /** The progress of an encrypted login, which can only be inferred from packet sizes. See `trackEncryptedLogin()`. */
  hasSentSinceLongResponse = false;
  longResponses = 0;
  /** Whether the session's cancel key is in the shared filter. */
  isCancelKeyRegistered = false;

  // Each packet sets these two. A field that begins as undefined would make V8 allocate each number.
  /** When the client's open transaction or request began. */
  busySinceMs = 0;
  lastTrafficMs = 0;
  /** The last cancel request for this session. */
  cancel: PendingCancel | null = null;

  /** The caller has claimed a unit of the "opening" quota for `slot`. */
  constructor(
    readonly loop: Loop,
    { fd, portKind, from }: HandedClient,
    slot: number,
    onEvents: (events: number) => void,
  ) {
    this.client = loop.poller.add(fd, POLL_EVENT.readable, onEvents);
    this.portKind = portKind;
    this.from = from;
    this.slot = slot;
    this.awaitsProxyHeader = loop.settings.proxyProtocol;
    this.busySinceMs = loop.nowMs;
    this.lastTrafficMs = loop.nowMs;
    this.enter("opening");
  }

  /** Whether the router terminates the session's TLS. */
  get hasTls(): boolean {
    return this.clientTls === "terminated";
  }

  get holdsLoginSlot(): boolean {
    return this.#loginSlot === "held";
  }

  get awaitsLoginSlot(): boolean {
    return this.#loginSlot === "awaited";
  }

  /** The login role; empty if the startup packet is encrypted. */
  get user(): string {
    return this.readable?.login.user ?? "";
  }

  /** Whether the router may use the connection to the server: nothing is in flight in either direction. */
  get isIdle(): boolean {
    const { stage, readable, client, server } = this;
    if (stage !== "open" || readable === null || server === null) return false;
    if (client.pending !== null || server.pending !== null || client.hasEnded || server.hasEnded) return false;
    return readable.frontend.isIdle(readable.backend);
  }

  /** Whether a request has reached the server, and its answer has not come. */
  get hasUnansweredRequest(): boolean {
    const { readable } = this;
    return !readable || readable.frontend.isUnsynced || readable.frontend.requestCount > readable.backend.readyCount;
  }

  /** Tells the client what has become of its statement. */
  get outcomeHint(): string {
    return this.hasUnansweredRequest
      ? "The outcome of the running statement is unknown. Connect again."
      : "No statement was running. Connect again.";
  }

  /** Changes the stage, and sets its deadline. */
  enter(stage: SessionStage, timeoutMs = this.loop.settings.startupTimeoutMs): void {
    this.stage = stage;
    this.deadlineMs = this.loop.nowMs + timeoutMs;
  }

  log(level: LoopLogLevel, message: string, fields: Record<string, unknown>): void {
    this.loop.log(level, message, { client: formatHostPort(this.from), ...fields });
  }

  /**
   * Takes a login slot; false if none is free. Logins are limited because any client can start one, and each uses one
   * of PostgreSQL's connection slots.
   */
  claimLoginSlot(): boolean {
    if (this.#loginSlot === "held") return true;
    const isClaimed = this.loop.shared.claim("logins", this.slot, this.loop.table.maxLogins);
    this.#loginSlot = isClaimed ? "held" : "awaited";
    return isClaimed;
  }

  /** Frees the login slot, if it has one. A waiting session may get it in the same iteration. */
  releaseLoginSlot(): void {
    if (this.#loginSlot !== "held") return;
    this.#loginSlot = "none";
    this.loop.shared.release("logins", this.slot);
    this.loop.wasLoginSlotReleased = true;
  }

  releaseOpeningSlot(): void {
    if (this.#hasOpening) this.loop.shared.release("opening", this.slot);
    this.#hasOpening = false;
  }

  /** Stops counting the session towards max_connections. */
  releaseSessionSlot(): void {
    if (this.routingSinceMs > 0) this.loop.shared.releaseSession();
    this.routingSinceMs = 0;
  }

  leaveWaitingRoom(): void {
    if (this.loop.waiting.delete(this)) this.loop.shared.release("waiting", this.slot);
  }

  disconnectServer(): void {
    this.releaseLoginSlot();
    this.loop.poller.remove(this.server);
    this.server = null;
    this.target = null;
  }

  /** Closes the session in any stage, and releases its quotas. */
  close(): void {
    const { loop, readable } = this;
    if (this.stage === "closed") return;
    this.stage = "closed";
    this.releaseSessionSlot();
    this.releaseOpeningSlot();
    this.releaseLoginSlot();
    this.leaveWaitingRoom();
    if (this.isCancelKeyRegistered && readable) loop.shared.countKey(readable.backend, -1);
    for (const socket of [this.client, this.server, this.formerServer]) loop.poller.remove(socket);
    this.server = null;
    this.formerServer = null;
    this.script = null;

    // PostgreSQL's own log has only the router's address.
    if (readable?.backend.loginError) {
      this.log("info", "A login failed", {
        user: readable.login.user,
        database: readable.login.database,
        detail: decodeRawText(new ServerError(readable.backend.loginError).message),
      });
    }
    loop.sessions.delete(this);
    loop.moving.delete(this);
    loop.shared.releaseClient(loop.index);
  }

  /** Closes a session that is not established, and logs why. */
  abandon(detail: string): void {
    this.close();
    this.log("info", "The router closed a session", { detail });
  }

  /** Ends an established session and counts the reason. The client gets the error if it can take a message. */
  terminate(reason: SessionEndReason, error?: ClientRefusal): void {
    const { loop, client, target, readable } = this;
    loop.counters.ended[reason] += 1;
    if (error && readable?.backend.framing.isBetweenMessages && !client.pending) {
      client.send(encodeClientRefusal(error));
      for (let left = MAX_DISCARDED_READS; left > 0; left--) {
        if (client.receive() <= 0) break;
      }
    }
    this.close();

    const fields: Record<string, unknown> = { door: this.portKind, member: target?.member ?? 0, reason };
    if (error) fields.detail = error.message;
    this.log(logLevelOf(reason), "The router terminated a session", fields);
  }

  /** Runs a script in place of the relay. It may take `startup_timeout`, and must set the next stage itself. */
  run(stage: SessionStage, script: RouterScript<void>): void {
    this.enter(stage);
    this.script = script;
    this.loop.areAllEstablished = false;
    this.client.watch(0);
    this.server?.watch(0);
    this.resume();
  }

  /** Resumes the script. With a failure, the call in which it waits throws that. */
  resume(failure?: string): void {
    const { script } = this;
    if (script === null) return;
    try {
      const { done } = failure === undefined ? script.next() : script.throw(new NoResponseError(failure));
      if (done && this.script === script) this.script = null;
    } catch (error) {
      // Whatever a script throws must cost only its own session, and not the thread.
      this.abandon(messageOf(error));
    }
  }

  /** Handles a socket's events while a script runs. */
  onScriptEvents(socket: Socket, events: number): void {
    // A script that waits for this socket detects a disconnect in its next read or write.
    if (socket.interest !== 0) return this.resume();
    if ((events & CONNECTION_LOST) === 0) return;
    if (socket === this.client) this.close();
    else this.resume("the server has closed the connection");
  }

  connectionTo(socket: Socket): SocketConnection {
    return new SocketConnection(socket, socket === this.client ? MAX_CLIENT_BYTES : MAX_SERVER_BYTES);
  }

  /** Asks the main thread from within a script, and waits for its answer. */
  *ask(question: LoopQuestion): RouterScript<string | null> {
    const { script } = this;
    let answer: string | null | undefined;
    this.loop.ask(question, (received) => {
      answer = received;
      if (this.script === script) this.resume();
    });
    while (answer === undefined) yield;
    return answer;
  }

  /** Asks the session's server for the stored password of its role. See {@linkcode FindVerifier}. */
  *findVerifier(proof: PasswordProof): RouterScript<string | null> {
    const member = this.target?.member ?? 0;
    const verifier = yield* this.ask({ kind: "verifier", member, user: this.user, proof });
    if (verifier !== null) return verifier || null;
    throw new NoResponseError(`the agent of node ${member} does not answer; try again`);
  }
}
