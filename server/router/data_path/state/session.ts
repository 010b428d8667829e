/**
 * A session: one client, and its connection to a server. The functions of ../loop/ take it from stage to stage:
 *
 * - A new client: `opening` → (`waiting`) → `connecting` → (`requesting_encryption` or `negotiating`) → `open`.
 * - A planned stop: `open` → `inspecting` → `open` → `held` → `parked` → `restoring` → `open`.
 *
 * In `open` the relay reads both sockets. To talk to either side itself, the router runs a script instead: a generator
 * that is resumed whenever its socket is ready.
 *
 * @module
 */
import {
  formatHostPort,
  type HostPort,
  isLoopback,
  type LogCode,
  type LogFields,
  messageOf,
  present,
} from "../../../../base/mod.ts";
import { decodeRawText } from "../../../../pg/protocol/mod.ts";
import { CONNECTION_LOST, POLL_EVENT, type Socket } from "../io/sockets.ts";
import type { LoopLogLevel } from "../ipc/messages.ts";
import type { HandedClient, PortKind } from "../ipc/shared_state.ts";
import type { RoutingTarget } from "../route_table.ts";
import { NoResponseError, type RouterScript, ServerError } from "../scripts/exchange.ts";
import type { SessionEndReason } from "../stats.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/refusal.ts";
import { parseFirstPacket } from "../wire/startup.ts";
import { ConnectAttempts } from "./connect_attempts.ts";
import { EncryptedLogin } from "./encrypted_login.ts";
import type { LoopState, PendingCancel } from "./loop_state.ts";
import type { ProtocolState } from "./protocol_state.ts";
import { SessionQuotas } from "./session_quotas.ts";

/** How many reads drain a client before a close. Unread data causes a reset, which may discard our error message. */
const MAX_DISCARDED_READS = 16;
/** Shared by all sessions, because even an empty array takes 200 bytes. */
const NO_BYTES: Uint8Array = new Uint8Array();

type SessionStage =
  /** Reading the client's startup packet. */
  | "opening"
  /** Queued in `loop.waiting` until a server and a login slot are available. */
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
  /** The router logs in to the new server, and rebuilds the session's state. */
  | "restoring"
  /** The client gets an error as soon as its startup packet arrives. */
  | "refusing"
  /** The connection carries a cancel request. */
  | "cancelling"
  | "closed";

function logLevelOf(reason: SessionEndReason): LoopLogLevel {
  if (reason === "cancelled_wait") return "warning";
  return reason === "not_moved" ? "info" : "debug";
}

/** The event loop that a session belongs to. */
export type Loop = LoopState<Session>;

/** The router's part in a client's TLS. */
type ClientTls =
  /** The client uses plaintext, or negotiates encryption with the server itself. */
  | "none"
  /** The router has accepted an SSLRequest. If the handshake passes through, the server must get one too. */
  | "agreed"
  /** The router terminates TLS, and has its own TLS connection to the server. */
  | "terminated";

/** A client connection and its server connection. */
export class Session {
  readonly portKind: PortKind;
  readonly client: Socket;
  readonly quotas: SessionQuotas;
  readonly attempts = new ConnectAttempts();
  readonly encryptedLogin = new EncryptedLogin();

  #stage: SessionStage = "opening";
  #deadlineMs = Infinity;
  #waitingSinceMs = 0;
  #script: RouterScript<void> | null = null;
  #server: Socket | null = null;
  #target: RoutingTarget | null = null;
  /** A read-only session's working connection, kept while it tries to move to another server. */
  #former: { readonly server: Socket; readonly target: RoutingTarget } | null = null;

  // Written by loop/client_startup.ts.
  /** The client's address. */
  from: HostPort;
  /** Bytes from the client that are not forwarded yet. */
  buffered = NO_BYTES;
  awaitsProxyHeader: boolean;
  /** Whether the buffered bytes are an encryption request. */
  hasEncryptionRequest = false;
  /** How many encryption requests the client has sent. */
  encryptionRequests = 0;
  clientTls: ClientTls = "none";
  /** Null until the startup packet is read, which it never is if the encryption passes through. */
  protocol: ProtocolState | null = null;

  // Written by loop/relay.ts, for each packet. If a number began as undefined, V8 would allocate on every update.
  /** When the client's open transaction or request began. */
  busySinceMs = 0;
  lastTrafficMs = 0;
  /** Whether its relayed login waits for the client. */
  isClientsTurn = false;

  /** How long its login has waited for the client in total. Written by loop/sweep.ts. */
  clientDelayMs = 0;
  /** Why the last connect failed. Written by loop/connecting.ts. */
  connectError: string | null = null;
  /** The error to send in `refusing`. Written by loop/refusals.ts. */
  pendingRefusal = NO_BYTES;
  /** The last cancel request for this session. Written by loop/cancels.ts. */
  cancel: PendingCancel<Session> | null = null;

  /** The caller has claimed a unit of the "opening" quota for `slot`, unless this is a self-test. */
  constructor(
    readonly loop: Loop,
    { fd, portKind, from }: HandedClient,
    slot: number,
    /** Whether its client is the router's own test; see ../loop/self_test_client.ts. */
    readonly isSelfTest: boolean,
    onEvents: (events: number) => void,
  ) {
    this.client = loop.poller.add(fd, POLL_EVENT.readable, onEvents);
    this.portKind = portKind;
    this.from = from;
    this.quotas = new SessionQuotas(loop, slot, isSelfTest);
    this.awaitsProxyHeader = loop.settings.proxyProtocol;
    this.busySinceMs = loop.nowMs;
    this.lastTrafficMs = loop.nowMs;
    this.enter("opening");
  }

  get stage(): SessionStage {
    return this.#stage;
  }

  /** The deadline of the current stage. */
  get deadlineMs(): number {
    return this.#deadlineMs;
  }

  /** When its wait for a server began, as far as `wait_timeout` is concerned. */
  get waitingSinceMs(): number {
    return this.#waitingSinceMs;
  }

  get script(): RouterScript<void> | null {
    return this.#script;
  }

  get server(): Socket | null {
    return this.#server;
  }

  get target(): RoutingTarget | null {
    return this.#target;
  }

  get hasFormerServer(): boolean {
    return this.#former !== null;
  }

  /** Whether the router terminates the session's TLS. */
  get hasTls(): boolean {
    return this.clientTls === "terminated";
  }

  /** Whether the client waits for the response to an SSLRequest, and the router has a certificate for it. */
  get canAgreeToTls(): boolean {
    const packet = parseFirstPacket(this.buffered);
    return packet.kind === "encryption" && packet.isTls && this.loop.poller.openssl.hasCertificates;
  }

  /** Whether the router has a TLS connection of its own to the server. */
  get hasServerTls(): boolean {
    if (this.hasTls) return true;
    const { settings, poller } = this.loop;
    const canEncrypt = settings.tls === "terminate" && poller.openssl.hasCertificates && this.protocol !== null;
    return settings.encryptsLoopback === true && canEncrypt && isLoopback(this.from.host);
  }

  /** Whether it has a server that has not authenticated it yet. */
  get isLoggingIn(): boolean {
    return this.quotas.holdsLogin;
  }

  /** The login role; empty if the startup packet is encrypted. */
  get user(): string {
    return this.protocol?.login.user ?? "";
  }

  /** Whether the router may use the connection to the server: nothing is in flight in either direction. */
  get isIdle(): boolean {
    const { stage, protocol, client, server } = this;
    if (stage !== "open" || protocol === null || server === null) return false;
    const hasUnsentBytes = client.pending !== null || server.pending !== null;
    const isClosing = client.hasEnded || server.hasEnded;
    if (hasUnsentBytes || isClosing) return false;
    return protocol.frontend.isIdle(protocol.backend);
  }

  /** Whether a request has reached the server, and its answer has not come. */
  get hasUnansweredRequest(): boolean {
    const { protocol } = this;
    // The router can't see into an encrypted session, so it assumes the worst.
    if (!protocol) return true;
    const { frontend, backend } = protocol;
    return frontend.isUnsynced || frontend.requestCount > backend.readyCount;
  }

  /** Tells the client what has become of its statement. */
  get outcomeHint(): string {
    return this.hasUnansweredRequest
      ? "The outcome of the running statement is unknown. Reconnect to continue."
      : "No statement was running. Reconnect to continue.";
  }

  /** Changes the stage, and sets its deadline. */
  enter(stage: SessionStage, timeoutMs = this.loop.settings.startupTimeoutMs): void {
    this.#stage = stage;
    this.#deadlineMs = this.loop.nowMs + timeoutMs;
  }

  setDeadline(deadlineMs: number): void {
    this.#deadlineMs = deadlineMs;
  }

  /** Enters a stage without a server. Failed attempts in between do not extend `wait_timeout`. */
  awaitServer(stage: "waiting" | "parked"): void {
    this.#stage = stage;
    this.#deadlineMs = this.#waitingSinceMs + this.loop.waitTimeoutMs;
  }

  /** Gives the session a full `wait_timeout` from now on. */
  restartWait(): void {
    this.#waitingSinceMs = this.loop.nowMs;
    if (this.#stage === "waiting" || this.#stage === "parked") this.awaitServer(this.#stage);
  }

  clearBuffered(): void {
    this.buffered = NO_BYTES;
  }

  log(level: LoopLogLevel, code: LogCode, message: string, fields: LogFields): void {
    if (this.isSelfTest) return;
    this.loop.main.log(level, code, message, { client: formatHostPort(this.from), ...fields });
  }

  /** Removes the session from `loop.waiting`, and releases its place. Does nothing if it is not queued. */
  leaveWaitingRoom(): void {
    if (this.loop.waiting.delete(this)) this.quotas.releaseWaiting();
  }

  /** Picks a server that has not failed this session and is not about to stop; null if there is none. */
  chooseTarget(): RoutingTarget | null {
    const { loop, attempts } = this;
    return loop.routes.choose(this.portKind, (target) => !attempts.hasFailedAt(target) && !loop.isAboutToStop(target));
  }

  attachServer(server: Socket, target: RoutingTarget): void {
    this.#server = server;
    this.#target = target;
  }

  disconnectServer(): void {
    this.quotas.releaseLogin();
    this.loop.poller.remove(this.#server);
    this.#server = null;
    this.#target = null;
  }

  /** Detaches the server but keeps it connected, so that the session can return to it if a move fails. */
  setServerAside(): void {
    this.#former = { server: present(this.#server, "a server"), target: present(this.#target, "its target") };
    this.#server = null;
  }

  /** Undoes {@linkcode setServerAside}, and closes the connection of the failed move. */
  returnToFormerServer(): void {
    const { server, target } = present(this.#former, "a former server");
    this.#former = null;
    this.disconnectServer();
    this.attachServer(server, target);
  }

  disconnectFormerServer(): void {
    if (this.#former) this.loop.poller.remove(this.#former.server);
    this.#former = null;
  }

  /** Closes the session in any stage, and releases its quotas. */
  close(): void {
    const { loop, protocol } = this;
    if (this.#stage === "closed") return;
    this.#stage = "closed";
    this.quotas.releaseAll();
    this.leaveWaitingRoom();
    loop.poller.remove(this.client);
    // PostgreSQL would log a TLS connection that ends without close_notify.
    if (this.isSelfTest) this.#server?.tls?.shutdown();
    loop.poller.remove(this.#server);
    this.#server = null;
    this.disconnectFormerServer();
    this.abortScript();

    // Log a failed login with the client's address, because PostgreSQL's own log has only the router's.
    if (protocol?.backend.loginError) {
      this.log("info", "router_login_failed", "Client login failed", {
        user: protocol.login.user,
        database: protocol.login.database,
        detail: decodeRawText(new ServerError(protocol.backend.loginError).message),
      });
    }
    loop.sessions.delete(this);
    loop.moving.delete(this);
    if (!this.isSelfTest) loop.shared.releaseClient(loop.index);
  }

  /** Closes a session that is not established, and logs why. */
  abandon(detail: string): void {
    this.close();
    this.log("info", "router_session_closed", "Router closed a session", { detail });
  }

  /** Ends an established session and counts the reason. The client gets the error if it can take a message. */
  terminate(reason: SessionEndReason, error?: ClientRefusal): void {
    const { loop, client, target, protocol } = this;
    if (!this.isSelfTest) loop.counters.terminated[reason] += 1;
    // An error inserted in the middle of a server's message would corrupt the stream.
    const canSendMessage = protocol?.backend.framing.isBetweenMessages && !client.pending;
    if (error && canSendMessage) this.#sendFinalError(error);
    this.close();

    const fields: Record<string, unknown> = { listener: this.portKind, target_node: target?.member ?? 0, reason };
    if (error) fields.detail = error.message;
    this.log(logLevelOf(reason), "router_session_terminated", "Router terminated a session", fields);
  }

  /** Sends an error just before the close. A failed send is ignored, because the session ends either way. */
  #sendFinalError(error: ClientRefusal): void {
    this.client.send(encodeClientRefusal(error));
    for (let reads = 0; reads < MAX_DISCARDED_READS; reads++) {
      if (this.client.receive() <= 0) break;
    }
  }

  /** Runs a script in place of the relay. It may take `startup_timeout`, and must set the next stage itself. */
  run(stage: SessionStage, script: RouterScript<void>): void {
    this.enter(stage);
    this.#script = script;
    this.loop.needsFrequentSweeps = true;
    this.client.watch(0);
    this.#server?.watch(0);
    this.resume();
  }

  /** Drops the script, which is never resumed again. */
  abortScript(): void {
    this.#script = null;
  }

  /** Resumes the script. A `failure` is thrown into it as a {@linkcode NoResponseError}. */
  resume(failure?: string): void {
    const { script } = this;
    if (script === null) return;
    try {
      const { done } = failure === undefined ? script.next() : script.throw(new NoResponseError(failure));
      // The script may have started its successor, which must be kept.
      if (done && this.#script === script) this.#script = null;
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
    else this.resume("the server closed the connection");
  }
}
