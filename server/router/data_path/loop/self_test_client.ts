/**
 * One self-test: the listening loop plays a client of its own port, up to PostgreSQL's password request.
 *
 * ```text
 * test                       router                  PostgreSQL
 *   |-- connect, PROXY header ->|                         |
 *   |<=========== TLS =========>|<========= TLS =========>|
 *   |-- startup packet -------->|------------------------>|
 *   |<--------------------------|<----- password request -|
 *   |-- close ----------------->|------------------------>|
 * ```
 *
 * The router treats the test's session like any other, except that it skips the user's pg_hba rules, is not counted or
 * logged, and is ignored by planned stops. PostgreSQL logs nothing about a client that leaves at the password request,
 * because psql does that before it prompts.
 *
 * At a limit that would refuse a client, the test takes note and continues. A broken path fills the limits with waiting
 * clients, so only a test that gets through can tell a router that is full from one that is cut off.
 *
 * ../../self_test/ schedules the tests and judges their results.
 *
 * @module
 */
import { formatHostPort, type HostPort, messageOf } from "../../../../base/mod.ts";
import {
  decodeRawText,
  encodeRawMessage,
  encodeSslRequest,
  LOGIN_CHECK_ROLE,
  PG_PROTOCOL_VERSION,
  rawInteger,
} from "../../../../pg/protocol/mod.ts";
import { ENCRYPTION_RESPONSE, type Socket } from "../io/sockets.ts";
import type { SelfTestFailure } from "../ipc/messages.ts";
import type { HandedClient } from "../ipc/shared_state.ts";
import { type RouterScript, ServerError } from "../scripts/exchange.ts";
import type { RunningSelfTest } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { SELF_TEST_TIMEOUT_MS } from "../timeouts.ts";
import { encodeLocalProxyHeader } from "../wire/proxy_header.ts";
import { openSession } from "./client_startup.ts";
import { refusalOf, TOO_MANY_CONNECTIONS, whyWaitEnds } from "./refusals.ts";
import { serverConnectionOf } from "./script_io.ts";

/** pgraft's own lines in pg_hba.conf ask this role for a password, from any address. */
const STARTUP_PACKET = encodeRawMessage(
  "",
  `${rawInteger(PG_PROTOCOL_VERSION)}user\0${LOGIN_CHECK_ROLE}\0database\0postgres\0\0`,
);
/** Where a wildcard address is reached, as `ipText` formats both. A host without IPv6 can still listen on `::`. */
const LOOPBACK_HOSTS: Readonly<Record<string, readonly string[]>> = {
  "0.0.0.0": ["127.0.0.1"],
  "0:0:0:0:0:0:0:0": ["0:0:0:0:0:0:0:1", "127.0.0.1"],
};

/** Begins a test of a listening address. `onEnd` is called once, with null if the test has passed. */
export function beginSelfTest(loop: Loop, listener: HostPort, onEnd: (failure: SelfTestFailure | null) => void): void {
  endSelfTest(loop, { error: "the test was interrupted", isFull: false });

  for (const host of LOOPBACK_HOSTS[listener.host] ?? [listener.host]) {
    const address = { host, port: listener.port };
    const socket = loop.poller.connect(address, () => advance(loop));
    if (socket === null) continue;

    const script = logInUpToPassword(loop, socket, address);
    const deadlineMs = loop.nowMs + SELF_TEST_TIMEOUT_MS;
    loop.selfTest = { socket, address, script, deadlineMs, session: null, limit: null, onEnd };
    return;
  }
  onEnd({ error: `could not connect to the router's own address ${formatHostPort(listener)}`, isFull: false });
}

/** Starts the session of the running test, if an accepted connection is its own. Returns whether it is. */
export function admitSelfTest(loop: Loop, client: HandedClient): boolean {
  const { selfTest: test, poller, shared } = loop;
  if (test === null || test.session !== null) return false;
  // The test's session skips a check, and the kernel may give another process the same source port for a different
  // destination. So both ends must match.
  const isOwn = isSameAddress(poller.tcp.localAddress(test.socket.fd), client.from) &&
    isSameAddress(poller.tcp.localAddress(client.fd), test.address);
  if (!isOwn) return false;

  const slot = shared.quotas.slotOf(client.from.host);
  test.limit = findLimit(loop, slot);
  test.session = openSession(loop, client, slot, { isSelfTest: true });
  return true;
}

/** Returns the limit at which a client would be refused now, if its address has this quota slot. */
function findLimit({ shared, settings, table, waiting, nowMs }: Loop, slot: number): RunningSelfTest<Session>["limit"] {
  const maxClients = settings.maxConnections + shared.maxClientsInStartup;
  if (shared.sessions() >= settings.maxConnections || shared.totalClients() >= maxClients) return "too_many";
  if (!shared.quotas.canClaim("opening", slot, maxClients)) return "logins_full";
  if (shared.quotas.canClaim("logins", slot, table.maxLogins)) return null;

  // A client waits for a login slot, so that limit counts only if the wait outlasts a test.
  const isStarved = waiting.values().some(({ quotas, waitingSinceMs }) =>
    quotas.awaitsLogin && nowMs - waitingSinceMs >= SELF_TEST_TIMEOUT_MS
  );
  return isStarved ? "logins_full" : null;
}

/** Fails the running test if its time is up, with the error that a client would get at the end of its wait. */
export function enforceSelfTestDeadline(loop: Loop): void {
  const test = loop.selfTest;
  if (test !== null && loop.nowMs >= test.deadlineMs) endSelfTest(loop, describeTimeout(test));
}

function isSameAddress(a: HostPort | null, b: HostPort): boolean {
  return a?.host === b.host && a.port === b.port;
}

/** The client's side. It returns at the password request, and throws what a client would report. */
function* logInUpToPassword(loop: Loop, socket: Socket, address: HostPort): RouterScript<void> {
  const { settings, poller } = loop;
  if (!poller.tcp.isConnected(socket.fd)) throw new Error(`could not connect to ${formatHostPort(address)}`);
  if (settings.proxyProtocol) yield* socket.sendAll(encodeLocalProxyHeader());

  // Like a client with sslmode=prefer. A router that only passes TLS through may run without OpenSSL.
  if (settings.tls === "terminate" || poller.openssl.isInstalled()) {
    yield* socket.sendAll(encodeSslRequest());
    const [answer] = yield* socket.receiveSome(new Uint8Array(1));
    if (answer === ENCRYPTION_RESPONSE.tls) yield* socket.connectUnverifiedTls();
    else if (answer !== ENCRYPTION_RESPONSE.none) throw new Error("the request for TLS was answered with an error");
  }

  const connection = serverConnectionOf(socket);
  yield* connection.send(STARTUP_PACKET);
  const { type, body } = yield* connection.receive();
  if (type === "E") throw new ServerError(body);
  if (type !== "R") throw new Error("the server did not answer the startup packet as PostgreSQL does");
}

/** Continues the running test after an event of its socket. */
function advance(loop: Loop): void {
  const test = loop.selfTest;
  if (test === null) return;
  try {
    if (test.script.next().done) endSelfTest(loop, describeLimit(test));
  } catch (error) {
    endSelfTest(loop, describeError(test, error));
  }
}

/** Returns the refusal that a client would have got where the test has passed; null for none. */
function describeLimit({ session, limit }: RunningSelfTest<Session>): SelfTestFailure | null {
  if (session === null || limit === null) return null;
  return { error: refusalOf(session, limit, "").message, isFull: true };
}

function describeError({ session, limit }: RunningSelfTest<Session>, error: unknown): SelfTestFailure {
  if (error instanceof ServerError) {
    return { error: decodeRawText(error.message), isFull: error.code === TOO_MANY_CONNECTIONS };
  }
  // Without a file descriptor to spare, the router closes a connection before it knows whose it is.
  if (session === null && limit !== null) return { error: "the router has too many open files", isFull: true };
  return { error: messageOf(error), isFull: false };
}

function describeTimeout(test: RunningSelfTest<Session>): SelfTestFailure {
  const { session, address } = test;
  if (session === null) return describeError(test, new Error(`timed out connecting to ${formatHostPort(address)}`));

  const { stage, target, connectError } = session;
  const isRetrying = stage === "connecting" && connectError !== null;
  const error = target === null || isRetrying
    ? refusalOf(session, ...whyWaitEnds(session)).message
    : `timed out waiting for node ${target.member} at ${target.host} port ${target.port}`;
  return { error, isFull: false };
}

/** Closes the test's connections, and reports its result. Does nothing if no test is running. */
export function endSelfTest(loop: Loop, failure: SelfTestFailure | null): void {
  const test = loop.selfTest;
  if (test === null) return;
  loop.selfTest = null;

  // PostgreSQL logs a TLS connection that ends without close_notify. With passthrough the relay must still forward
  // that alert, so the session of a test that got through is left to end by itself.
  const { socket, session } = test;
  socket.tls?.shutdown();
  loop.poller.remove(socket);
  if (failure !== null && !failure.isFull) session?.close();
  test.onEnd(failure);
}
