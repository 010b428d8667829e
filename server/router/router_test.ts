// Tests a real router against three fake PostgreSQL servers: node 1 is the primary, and nodes 2 and 3 are standbys.
// Writers use the read-write port, and readers the read-only one. The router routes new writers only while it has a
// lease, which it gets by confirming its routes with a quorum, and which lasts for one election timeout.
//
// `fixture.know()` changes the router's view of the cluster, and `fixture.until()` polls its statistics.
// `establishSession(fixture, node)` logs in, and fails unless the login reaches that node. `echo()` asserts that a text
// gets from one end to the other. On a connection, `take(n)` reads n bytes, and `rest()` reads until it is closed.
// A server's `next()` accepts a connection, and `session()` also completes its login with a greeting.
//
// No timeout of the router expires unless a test sets it. The values are arbitrary, but short enough to wait for.
import { assert, assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import {
  echo,
  establishSession,
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  startupPacket,
  type TestConnection,
  TLS_REQUEST_PACKET,
  untilLeased,
} from "../../tests/kits/server/router/router_kit.ts";
import {
  openPhase,
  reportsByMember,
  routedPrimaryReport,
  routedStandbyReport,
  sealingPhase,
} from "../../tests/kits/server/router/routes_kit.ts";

const CANNOT_CONNECT_NOW = "57P03";
const TOO_MANY_CONNECTIONS = "53300";
const CONNECTION_FAILURE = "08006";
const PROTOCOL_VIOLATION = "08P01";

const MB = 1 << 20;
const READY_FOR_QUERY = protocolMessage("Z", "I");
/** PostgreSQL's warning that it has stopped waiting for standbys, after which it reports the commit as successful. */
const CANCELLED_WAIT = protocolMessage("N", "SWARNING\0RSyncRepWaitForLSN\0\0");

/** The cluster when a failover has begun. Each primary reigns for one epoch, and this one leads to the second. */
const FAILING_OVER = { phase: sealingPhase(2) };
/** The cluster after a failover to node 2. */
const NEXT_EPOCH = {
  phase: openPhase(2),
  grant: { winner: 2, epoch: 2 }, // The node that was chosen as the primary.
  seen: reportsByMember([2, routedPrimaryReport(2, 2)], [3, routedStandbyReport(3, 2)]),
};

/** Logs in, and returns all that the router sends before it closes the connection. */
async function refusalOfLogin(fixture: RouterFixture, port?: "read_only"): Promise<string> {
  const client = await fixture.login(port);
  return await client.rest();
}

function stopServer(fixture: RouterFixture, node: number): void {
  fakeServerOf(fixture, node)[Symbol.dispose]();
}

/** Sends an SSLRequest, which the primary accepts ("S") or declines ("N"). Returns both ends. */
async function requestTls(
  fixture: RouterFixture,
  answer: "S" | "N",
): Promise<Record<"client" | "server", TestConnection>> {
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send(answer);
  await client.take(1);
  return { client, server };
}

Deno.test("a router relays between a writer and the primary", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await echo(client, server, "to the server");
  await echo(server, client, "to the client");

  const { sessions } = await fixture.router.stats();
  assertEquals(sessions, [{ port: "read_write", node: 1, role: "primary", epoch: 1, count: 1 }]);
});

Deno.test("a router queues writers during a failover until there is a new primary", async () => {
  await using fixture = await openRouterFixture({}, FAILING_OVER);
  const clients = [await fixture.login(), await fixture.login()];

  await fixture.until(({ waiting }) => waiting === 2);
  fixture.know(NEXT_EPOCH);

  for (const client of clients) {
    await fakeServerOf(fixture, 2).session();
    await client.take(GREETING_BYTES);
  }

  const { waiting } = await fixture.router.stats();
  assertEquals(waiting, 0);
});

Deno.test("a router refuses a writer after wait_timeout, with the reason", async () => {
  await using fixture = await openRouterFixture({ waitTimeoutMs: 200 }, FAILING_OVER);
  await untilLeased(fixture);

  const text = await refusalOfLogin(fixture);

  assertStringIncludes(text, CANNOT_CONNECT_NOW);
  assertStringIncludes(text, "A primary change is in progress");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.wait_timeout, 1);
});

Deno.test("a router tells a client that asked for TLS in plaintext why it is refused", async () => {
  await using fixture = await openRouterFixture({ waitTimeoutMs: 100 }, FAILING_OVER);
  const client = await fixture.dial();

  await client.send(TLS_REQUEST_PACKET);
  assertEquals(await client.take(1), Uint8Array.of("N".charCodeAt(0)));

  await client.send(startupPacket());
  assertStringIncludes(await client.rest(), CANNOT_CONNECT_NOW);
});

Deno.test("a router refuses clients beyond max_waiting", async () => {
  await using fixture = await openRouterFixture({ maxWaiting: 1 }, FAILING_OVER);
  await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);

  const text = await refusalOfLogin(fixture);

  assertStringIncludes(text, TOO_MANY_CONNECTIONS);
  const { refused } = await fixture.router.stats();
  assertEquals(refused.waiting_full, 1);
});

Deno.test("a client that was refused a place in the queue does not count towards max_connections", async () => {
  await using fixture = await openRouterFixture({ maxWaiting: 1, maxConnections: 2 }, FAILING_OVER);
  await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  await refusalOfLogin(fixture);

  fixture.know(NEXT_EPOCH);
  await fakeServerOf(fixture, 2).session();

  // The queued client has one of the two connections. This would fail if the refused one still had the other.
  await establishSession(fixture, 2);
});

Deno.test("a router refuses clients beyond max_connections until one leaves", async () => {
  await using fixture = await openRouterFixture({ maxConnections: 2 });
  await establishSession(fixture);
  const { client, server } = await establishSession(fixture);

  assertStringIncludes(await refusalOfLogin(fixture), TOO_MANY_CONNECTIONS);
  const { refused } = await fixture.router.stats();
  assertEquals(refused.too_many, 1);

  client[Symbol.dispose]();
  server[Symbol.dispose]();
  await fixture.until(({ sessions }) => sessions.every(({ count }) => count === 1));
  await establishSession(fixture);
});

Deno.test("a router terminates writers, but not readers, when a change of primary begins", async () => {
  await using fixture = await openRouterFixture();
  const writer = await establishSession(fixture);
  const reader = await establishSession(fixture, 2, "read_only");

  fixture.know(FAILING_OVER);

  assertStringIncludes(await writer.client.rest(), CONNECTION_FAILURE);
  assertEquals(await writer.server.rest(), "");

  await echo(reader.client, reader.server, "still here");
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.primary_changed, 1);
});

Deno.test("a login that is interrupted by a change of primary fails with a hint to reconnect", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.login();

  const server = await fakeServerOf(fixture, 1).next();
  await server.take(startupPacket().length);

  fixture.know(FAILING_OVER);

  assertMatch(await client.rest(), new RegExp(`${CANNOT_CONNECT_NOW}.*reconnect to continue`));
});

Deno.test("a router terminates only the readers of the standby that is promoted", async () => {
  await using fixture = await openRouterFixture();
  const onPromoted = await establishSession(fixture, 2, "read_only");
  const onOther = await establishSession(fixture, 3, "read_only");

  // In this phase, node 2 has been chosen and is being promoted.
  fixture.know({ ...NEXT_EPOCH, phase: { kind: "granted", epoch: 2 } });

  assertStringIncludes(await onPromoted.client.rest(), CONNECTION_FAILURE);
  await echo(onOther.client, onOther.server, "still here");
});

const SHORT_LEASE = { electionTimeoutMs: 300 };

/** Cuts the router off from the quorum, and returns a new writer, which has to wait. */
async function loseQuorum(fixture: RouterFixture): Promise<TestConnection> {
  fixture.know({ hasContact: false });
  await fixture.until(({ has_quorum }) => !has_quorum);
  const writer = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  return writer;
}

Deno.test("a router without a quorum makes new writers wait until it is back", async () => {
  await using fixture = await openRouterFixture({}, SHORT_LEASE);
  await establishSession(fixture);
  const writer = await loseQuorum(fixture);

  fixture.know({ hasContact: true });

  await fakeServerOf(fixture, 1).session();
  await writer.take(GREETING_BYTES);
});

Deno.test("a router without a quorum keeps existing writers", async () => {
  await using fixture = await openRouterFixture({}, SHORT_LEASE);
  const { client, server } = await establishSession(fixture);

  await loseQuorum(fixture);

  await echo(client, server, "still here");
});

Deno.test("a router without a quorum accepts new readers", async () => {
  await using fixture = await openRouterFixture({}, SHORT_LEASE);
  await establishSession(fixture);

  await loseQuorum(fixture);

  await establishSession(fixture, 2, "read_only");
});

Deno.test("a router renews its lease for the current election timeout", async () => {
  await using fixture = await openRouterFixture();
  fixture.know({ electionTimeoutMs: 300 });
  await establishSession(fixture);

  fixture.know({ hasContact: false });
  // With the initial timeout, the lease would outlast the test.
  await fixture.until(({ has_quorum }) => !has_quorum);
});

Deno.test("a router does not confirm its routes for a reader", async () => {
  await using fixture = await openRouterFixture();

  await establishSession(fixture, 2, "read_only");

  assertEquals(fixture.confirms(), 0);
});

Deno.test("a router confirms its routes for writers, at most once for each", async () => {
  await using fixture = await openRouterFixture();
  const writerCount = 20;

  for (let i = 0; i < writerCount; i++) await establishSession(fixture);

  assert(fixture.confirms() >= 1);
  assert(fixture.confirms() <= writerCount);
});

Deno.test("a router routes readers to the standbys in turn", async () => {
  await using fixture = await openRouterFixture();

  await establishSession(fixture, 2, "read_only");
  await establishSession(fixture, 3, "read_only");
});

Deno.test("a router skips a standby that can't be reached", async () => {
  await using fixture = await openRouterFixture();

  stopServer(fixture, 2);

  await establishSession(fixture, 3, "read_only");
  await establishSession(fixture, 3, "read_only");
});

Deno.test("a router sends readers to the primary if no standby can be reached", async () => {
  await using fixture = await openRouterFixture();

  stopServer(fixture, 2);
  stopServer(fixture, 3);

  await establishSession(fixture, 1, "read_only");
});

Deno.test("a router does not send readers to the primary if the fallback is disabled", async () => {
  await using fixture = await openRouterFixture(
    { readOnlyFallback: false, waitTimeoutMs: 200 },
    { seen: reportsByMember([1, routedPrimaryReport(1, 1)]) },
  );

  const text = await refusalOfLogin(fixture, "read_only");

  assertStringIncludes(text, CANNOT_CONNECT_NOW);
  assertEquals(fakeServerOf(fixture, 1).count(), 0);
});

Deno.test("a router retries an unreachable primary until wait_timeout", async () => {
  await using fixture = await openRouterFixture({ waitTimeoutMs: 400 });
  await untilLeased(fixture);
  stopServer(fixture, 1);

  const text = await refusalOfLogin(fixture);

  assertStringIncludes(text, CONNECTION_FAILURE);
  assertStringIncludes(text, "node 1 is unreachable");
});

Deno.test("a router disconnects only the client that stops reading", async () => {
  await using fixture = await openRouterFixture({ stallTimeoutMs: 300 });
  const healthy = await establishSession(fixture);
  const stalled = await establishSession(fixture);

  // This fills all buffers, so the write blocks until the router closes the connection.
  await assertRejects(() => stalled.server.send(new Uint8Array(64 * MB)));

  await echo(healthy.client, healthy.server, "unhurt");
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.stalled, 1);
});

Deno.test("a router disconnects only the client that speaks another protocol", async () => {
  await using fixture = await openRouterFixture();
  const healthy = await establishSession(fixture);
  const client = await fixture.dial();

  await client.send("GET / HTTP/1.1\r\n\r\n");

  assertEquals(await client.rest(), "");
  await echo(healthy.client, healthy.server, "unhurt");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.bad_startup, 1);
});

Deno.test("a router disconnects only the client that sends nothing within the startup timeout", async () => {
  await using fixture = await openRouterFixture();
  const healthy = await establishSession(fixture);
  await fixture.configure({ startupTimeoutMs: 300 });

  const client = await fixture.dial();

  assertEquals(await client.rest(), "");
  await echo(healthy.client, healthy.server, "unhurt");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.startup_timeout, 1);
});

Deno.test("a router sends an error if a startup packet is incomplete at the startup timeout", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.dial();
  // The deadline restarts when the server declines TLS. That lets the bytes arrive first, however slow the machine is.
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await client.send(startupPacket().subarray(0, 10));
  await fixture.configure({ startupTimeoutMs: 300 });

  await server.send("N");

  assertStringIncludes(await client.rest(), PROTOCOL_VIOLATION);
  const { refused } = await fixture.router.stats();
  assertEquals(refused.startup_timeout, 1);
});

Deno.test("a router forwards a half-close", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await client.conn.closeWrite();
  assertEquals(await server.rest(), "");

  await echo(server, client, "an answer all the same");
  await server.conn.closeWrite();
  assertEquals(await client.rest(), "");

  await fixture.until(({ sessions }) => sessions.length === 0);
});

Deno.test("a slow, half-closed client receives everything that its server sent before closing", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);
  await client.conn.closeWrite();
  assertEquals(await server.rest(), "");

  // Far more than the sockets can buffer.
  const size = 16 * MB;
  const sending = server.send(new Uint8Array(size)).then(() => server.conn.closeWrite());
  const received = await countBytesSlowly(fixture, client);
  await sending;

  assertEquals(received, size);
});

/** Reads a connection to its end. A round trip to the router's thread after each read keeps the reader slow. */
async function countBytesSlowly({ router }: RouterFixture, { conn }: TestConnection): Promise<number> {
  const chunk = new Uint8Array(65_536);
  let total = 0;
  for (let count = await conn.read(chunk); count !== null; count = await conn.read(chunk)) {
    total += count;
    await router.stats();
  }
  return total;
}

/** Sends far more than the sockets can buffer, and asserts that it all arrives in order. */
async function assertBulkTransfer({ from, to }: Record<"from" | "to", TestConnection>): Promise<void> {
  // Each four bytes hold their own position.
  const sent = new Uint8Array(new Uint32Array(4 * MB).map((_, index) => index).buffer);
  const received = new Uint8Array(sent.length);

  const sending = from.send(sent);
  for (let offset = 0; offset < received.length;) {
    const count = await to.conn.read(received.subarray(offset, offset + MB));
    assert(count, "the connection is still open");
    offset += count;
  }
  await sending;

  // Comparing millions of numbers would take much longer than comparing two strings.
  const decoder = new TextDecoder("latin1");
  assertEquals(decoder.decode(received), decoder.decode(sent));
}

Deno.test("a router loses no byte under backpressure, in either direction", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await assertBulkTransfer({ from: client, to: server });
  await assertBulkTransfer({ from: server, to: client });
});

Deno.test("a router with proxy_protocol accepts a client with a PROXY header", async () => {
  await using fixture = await openRouterFixture({ proxyProtocol: true });
  const client = await fixture.dial();
  const signature = new TextEncoder().encode("\r\n\r\n\0\r\nQUIT\n");
  const proxyCommandOverTcp4 = [0x21, 0x11];
  const addressesAndPorts = [10, 1, 2, 3, 10, 9, 9, 9, 0x1f, 0x90, 0x1d, 8]; // Arbitrary.

  await client.send(
    Uint8Array.of(...signature, ...proxyCommandOverTcp4, 0, addressesAndPorts.length, ...addressesAndPorts),
  );
  await client.send(startupPacket());

  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
});

Deno.test("a router with proxy_protocol refuses a client without a PROXY header", async () => {
  await using fixture = await openRouterFixture({ proxyProtocol: true });

  const text = await refusalOfLogin(fixture);

  assertStringIncludes(text, "PROXY");
});

Deno.test("a router closes the connection instead of relaying the success of an unreplicated commit", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);
  const row = protocolMessage("D", "a row");

  await server.send(Uint8Array.of(...row, ...CANCELLED_WAIT, ...protocolMessage("C", "COMMIT\0"), ...READY_FOR_QUERY));

  assertEquals(await client.rest(), new TextDecoder().decode(row));
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.cancelled_wait, 1);
});

Deno.test("a router still watches for unreplicated commits after the server has declined TLS", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await requestTls(fixture, "N");
  await client.send(startupPacket());
  await server.take(startupPacket().length);
  await server.send(READY_FOR_QUERY);
  await client.take(READY_FOR_QUERY.length);

  await server.send(CANCELLED_WAIT);

  assertEquals(await client.rest(), "");
});

Deno.test("a router relays bytes unread after the server has accepted TLS", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await requestTls(fixture, "S");

  // In plaintext, these bytes would make the router close the connection.
  await server.send(CANCELLED_WAIT);

  assertEquals(await client.take(CANCELLED_WAIT.length), CANCELLED_WAIT);
});

// Draining a router closes its ports.
Deno.test("a drained router keeps its sessions", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  const { drained } = await fixture.router.setDrained(true);

  assertEquals(drained, true);
  await echo(client, server, "still here");
});

Deno.test("a drained router refuses new connections until it resumes", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture);

  await fixture.router.setDrained(true);
  await assertRejects(() => fixture.dial(), Deno.errors.ConnectionRefused);

  await fixture.router.setDrained(false);
  await establishSession(fixture);
});

Deno.test("a router terminates idle sessions after the idle timeout", async () => {
  await using fixture = await openRouterFixture();
  const { client } = await establishSession(fixture);

  await fixture.configure({ idleTimeoutMs: 300 });

  assertEquals(await client.rest(), "");
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.idle, 1);
});

Deno.test("a router fails to start if its port is in use", async () => {
  await using fixture = await openRouterFixture();
  const port = fixture.router.ports.read_write ?? 0;

  await assertRejects(
    () => openRouterFixture({ readWrite: { host: "127.0.0.1", port } }),
    Error,
    "is already in use",
  );
});

/** Opens `count` sessions in turn, each of which is ended by `closer`, and waits until the router has none left. */
async function churnSessions(fixture: RouterFixture, count: number, closer: "client" | "server"): Promise<void> {
  for (let i = 0; i < count; i++) {
    const { client, server } = await establishSession(fixture);
    const [first, second] = closer === "client" ? [client, server] : [server, client];
    first[Symbol.dispose]();
    await second.rest();
    second[Symbol.dispose]();
  }
  await fixture.until(({ sessions, connecting, waiting }) => sessions.length + connecting + waiting === 0);
}

function countOpenFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

Deno.test("a router leaks no file descriptors, whichever side ends a session", async () => {
  await using fixture = await openRouterFixture();
  // The first sessions may open files that stay open.
  await churnSessions(fixture, 10, "client");
  await churnSessions(fixture, 10, "server");
  const before = countOpenFiles();
  const tolerance = 2; // The two sockets of the last session may still be closing.

  await churnSessions(fixture, 250, "client");
  await churnSessions(fixture, 250, "server");

  const after = countOpenFiles();
  assert(after <= before + tolerance, `${before} files, then ${after}`);
});

Deno.test("a server with a running statement learns that its client has disconnected", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await client.send(protocolMessage("Q", "vacuum\0"));
  client[Symbol.dispose]();

  // rest() returns only once the router has closed the server's connection.
  assertStringIncludes(await server.rest(), "vacuum");
});
