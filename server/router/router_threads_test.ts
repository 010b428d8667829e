/**
 * Tests a router that spreads its sessions over several threads, which must behave as one.
 *
 * The fixture puts the router in front of fake PostgreSQL servers: node 1 is the primary, and nodes 2 and 3 are
 * standbys. `fixture.know()` changes the router's view of the cluster, and `fixture.until()` waits for its statistics,
 * in which `threads` lists the number of sessions of each thread. On a connection, `take()` reads some bytes, and
 * `rest()` reads until it is closed. An epoch is one primary's term of office.
 *
 * @module
 */
import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  cancelPacket,
  echo,
  establishSession,
  fakeServerOf,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  TLS_REQUEST_PACKET,
  untilCancelsLookedUp,
} from "../../tests/kits/server/router/router_kit.ts";
import { sealingPhase } from "../../tests/kits/server/router/routes_kit.ts";

const PRIMARY = 1;
const FIRST_STANDBY = 2;
const SECOND_STANDBY = 3;
const THREADS = 3;
/** Just enough for the router to start another thread, which it does above four sessions for each. */
const SESSIONS_PER_THREAD = 5;
const SESSIONS = THREADS * SESSIONS_PER_THREAD;
const CANCEL_BYTES = 16;
const READY_FOR_QUERY = protocolMessage("Z", "I");
const TOO_MANY_CONNECTIONS = "53300";
const CONNECTION_FAILURE = "08006";

type Session = Awaited<ReturnType<typeof establishSession>>;
type Connection = Session["client"];

/** Opens sessions to the primary, one after the other. */
async function openSessions(fixture: RouterFixture, count: number): Promise<Session[]> {
  const sessions: Session[] = [];
  while (sessions.length < count) sessions.push(await establishSession(fixture));
  return sessions;
}

/** Opens five sessions to the primary on each thread. The router starts the next thread as the sessions grow. */
async function fillAllThreads(fixture: RouterFixture): Promise<Session[]> {
  const sessions = await openSessions(fixture, SESSIONS_PER_THREAD);
  for (let threadCount = 2; threadCount <= THREADS; threadCount++) {
    await fixture.until(({ threads }) => threads.length === threadCount);
    sessions.push(...await openSessions(fixture, SESSIONS_PER_THREAD));
  }
  assertEquals((await fixture.router.stats()).threads, [5, 5, 5]);
  return sessions;
}

/** Closes one end of a session, waits until the router has passed that on, and closes the other end. */
async function hangUp(closingEnd: Connection, otherEnd: Connection): Promise<void> {
  closingEnd[Symbol.dispose]();
  await otherEnd.rest();
  otherEnd[Symbol.dispose]();
}

/** Tells the router that a failover to epoch 2 has begun, so there is no primary for now. */
function beginFailover(fixture: RouterFixture): void {
  fixture.know({ phase: sealingPhase(2) });
}

Deno.test("a router balances its clients over its threads", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });

  await fillAllThreads(fixture);

  const { threads } = await fixture.router.stats();
  assertEquals(threads, [SESSIONS_PER_THREAD, SESSIONS_PER_THREAD, SESSIONS_PER_THREAD]);
});

Deno.test("a router's statistics add up the traffic of all threads", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);

  for (const { client, server } of sessions) {
    await echo(client, server, "to the server");
    await echo(server, client, "to the client");
  }

  const stats = await fixture.router.stats();
  assertEquals(stats.sessions, [{ port: "read_write", node: PRIMARY, role: "primary", epoch: 1, count: SESSIONS }]);
  assertEquals(stats.accepted, SESSIONS);
  assert(stats.bytes_from_clients >= SESSIONS * "to the server".length);
});

Deno.test("a router that is limited to one thread starts no other", async () => {
  await using fixture = await openRouterFixture({ threads: 1 });

  // Without the limit, this many would make it start more.
  await openSessions(fixture, 12);

  const { threads } = await fixture.router.stats();
  assertEquals(threads, [12]);
});

Deno.test("all threads terminate their sessions to the primary when a failover begins", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);

  beginFailover(fixture);

  for (const { client, server } of sessions) {
    assertStringIncludes(await client.rest(), CONNECTION_FAILURE);
    assertEquals(await server.rest(), "");
  }
  const { terminated, threads } = await fixture.router.stats();
  assertEquals(terminated.primary_changed, SESSIONS);
  assertEquals(threads, [0, 0, 0]);
});

Deno.test("a router's threads share its limits", async (t) => {
  const maxConnections = 16;
  await using fixture = await openRouterFixture({ threads: THREADS, maxConnections, maxWaiting: 4 });
  const sessions = await fillAllThreads(fixture);

  await t.step("max_connections counts the open sessions of all threads, but no closed ones", async () => {
    const keptOpen = 3;
    for (const { client, server } of sessions.slice(keptOpen)) await hangUp(client, server);
    await fixture.until(({ threads }) => threads.every((count) => count <= keptOpen));
    await openSessions(fixture, maxConnections - keptOpen);

    const oneTooMany = await fixture.login();

    assertStringIncludes(await oneTooMany.rest(), TOO_MANY_CONNECTIONS);
  });

  await t.step("max_waiting counts the clients that wait for a primary in all threads", async () => {
    beginFailover(fixture);
    await fixture.until(({ threads }) => threads.every((count) => count === 0));
    // One address may use half of max_waiting.
    await fixture.login();
    await fixture.login();
    await fixture.until(({ waiting }) => waiting === 2);

    const oneTooMany = await fixture.login();

    assertStringIncludes(await oneTooMany.rest(), TOO_MANY_CONNECTIONS);
  });

  await t.step("each of these refusals is counted under its own limit", async () => {
    const { refused } = await fixture.router.stats();

    assertEquals(refused.too_many, 1);
    assertEquals(refused.waiting_full, 1);
  });
});

Deno.test("a router's threads share one round robin over the standbys", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  await fillAllThreads(fixture);

  // Each call waits for its session to arrive at the given standby.
  for (let round = 0; round < 5; round++) {
    await establishSession(fixture, FIRST_STANDBY, "read_only");
    await establishSession(fixture, SECOND_STANDBY, "read_only");
  }

  const { sessions } = await fixture.router.stats();
  const countPerStandby = sessions.filter(({ port }) => port === "read_only").map(({ count }) => count);
  assertEquals(countPerStandby, [5, 5]);
});

/** The cancel request for a fake server's nth session. Its PIDs count from 1, and its keys from 1001. */
function cancelPacketOf(sessionIndex: number): Uint8Array {
  return cancelPacket(1 + sessionIndex, 1001 + sessionIndex);
}

/** Sends a cancel request to the router, and returns its connection. */
async function sendCancel(fixture: RouterFixture, packet: Uint8Array): Promise<Connection> {
  const connection = await fixture.dial();
  await connection.send(packet);
  return connection;
}

/** Returns the next cancel request that reaches a node, and closes its connection as PostgreSQL would. */
async function receiveCancel(fixture: RouterFixture, node: number): Promise<Uint8Array> {
  using connection = await fakeServerOf(fixture, node).next();
  return await connection.take(CANCEL_BYTES);
}

/** The number of connections that a node has accepted so far. A cancel request is one too. */
function connectionsTo(fixture: RouterFixture, node: number): number {
  return fakeServerOf(fixture, node).count();
}

Deno.test("a cancel request reaches only its session's server, whichever thread has the session", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);
  const bystander = await establishSession(fixture, FIRST_STANDBY, "read_only");

  for (const index of sessions.keys()) {
    const cancel = await sendCancel(fixture, cancelPacketOf(index));
    assertEquals(await receiveCancel(fixture, PRIMARY), cancelPacketOf(index));
    assertEquals(await cancel.rest(), "");
  }

  await echo(bystander.client, bystander.server, "unhurt");
  assertEquals(connectionsTo(fixture, PRIMARY), 2 * SESSIONS, "each session, and one cancel request for it");
  assertEquals(connectionsTo(fixture, FIRST_STANDBY), 1, "only the bystander");
  await fixture.until(({ pending_cancels }) => pending_cancels === 0);
});

/** Opens a session that a standby agrees to encrypt, so that the router cannot see its cancel key. */
async function openEncryptedSession(fixture: RouterFixture, standby: number): Promise<void> {
  const client = await fixture.dial("read_only");
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, standby).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await client.take("S".length);
}

Deno.test("a cancel request with an unknown key goes once to each server that has encrypted sessions", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  await fillAllThreads(fixture);
  // One for each thread, in the order of the round robin.
  await openEncryptedSession(fixture, FIRST_STANDBY);
  await openEncryptedSession(fixture, SECOND_STANDBY);
  await openEncryptedSession(fixture, FIRST_STANDBY);
  const unknownKey = cancelPacket(77, 78);

  const cancel = await sendCancel(fixture, unknownKey);

  assertEquals(await receiveCancel(fixture, FIRST_STANDBY), unknownKey);
  assertEquals(await receiveCancel(fixture, SECOND_STANDBY), unknownKey);
  assertEquals(await cancel.rest(), "");
  assertEquals(connectionsTo(fixture, PRIMARY), SESSIONS, "no cancel request");
  assertEquals(connectionsTo(fixture, FIRST_STANDBY), 3, "two sessions and one cancel request");
  assertEquals(connectionsTo(fixture, SECOND_STANDBY), 2, "one session and one cancel request");
});

/**
 * Lets all commits wait for standbys, and sends a cancel request for each session. The router holds these back, since
 * PostgreSQL would report such a commit as successful. Returns what each request receives until it is closed.
 */
async function sendHeldCancels(fixture: RouterFixture): Promise<Promise<string>[]> {
  fixture.know({ waits: true });
  const responses: Promise<string>[] = [];
  let closed = 0;
  for (let index = 0; index < SESSIONS; index++) {
    // A request for another thread's session counts in both threads, so only an increase shows that it has arrived.
    const before = (await fixture.router.stats()).pending_cancels + closed;
    const cancel = await sendCancel(fixture, cancelPacketOf(index));
    responses.push(cancel.rest().finally(() => closed++));
    // The router closes the connection of a request that another thread has held for some seconds.
    await fixture.until(({ pending_cancels }) => pending_cancels + closed > before);
    // Threads answer in order, so the session's thread has the request after this.
    await fixture.router.stats();
  }
  await untilCancelsLookedUp(fixture);
  return responses;
}

Deno.test("a held cancel request is forwarded after the commit's wait only if its statement still runs", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const [_stillRunning, ...finishing] = await fillAllThreads(fixture);
  const responses = await sendHeldCancels(fixture);

  for (const { server, client } of finishing) {
    await server.send(READY_FOR_QUERY);
    await client.take(READY_FOR_QUERY.length);
  }
  fixture.know({ waits: false });

  assertEquals(await receiveCancel(fixture, PRIMARY), cancelPacketOf(0));
  for (const response of responses) assertEquals(await response, "");
  assertEquals(connectionsTo(fixture, PRIMARY), SESSIONS + 1, "each session, and one cancel request");
  assertEquals((await fixture.router.stats()).delayed_cancels, SESSIONS);
});

Deno.test("all threads drop their held cancel requests when a failover begins", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  await fillAllThreads(fixture);
  const responses = await sendHeldCancels(fixture);

  beginFailover(fixture);

  for (const response of responses) assertEquals(await response, "");
  assertEquals(connectionsTo(fixture, PRIMARY), SESSIONS, "each session, and no cancel request");
});

Deno.test("a drained router with several threads serves only its existing sessions", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);
  const { client, server } = present(sessions[0], "a session");

  await fixture.router.setDrained(true);

  await assertRejects(() => fixture.dial());
  await echo(client, server, "still here");
});

Deno.test("a router with several threads accepts sessions again after a drain", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  await fillAllThreads(fixture);
  await fixture.router.setDrained(true);

  await fixture.router.setDrained(false);
  await openSessions(fixture, THREADS);

  const { accepted } = await fixture.router.stats();
  assertEquals(accepted, SESSIONS + THREADS);
});

function countOpenFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

Deno.test("a router's threads leak no file descriptors, whichever end closes a session", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  await fillAllThreads(fixture);
  const filesBefore = countOpenFiles();

  for (let round = 0; round < 150; round++) {
    const closedByClient = await establishSession(fixture);
    await hangUp(closedByClient.client, closedByClient.server);
    const closedByServer = await establishSession(fixture);
    await hangUp(closedByServer.server, closedByServer.client);
  }
  await fixture.until(({ threads }) => threads.reduce((sum, count) => sum + count) === SESSIONS);

  // The two sockets of the last session may still be closing.
  const filesAfter = countOpenFiles();
  assert(filesAfter <= filesBefore + 2, `${filesBefore} files, then ${filesAfter}`);
});
