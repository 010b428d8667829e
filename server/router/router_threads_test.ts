// Tests a router with several threads against fake PostgreSQL servers: node 1 is the primary, and nodes 2 and 3 are
// standbys. `fixture.know()` changes the router's view of the cluster, and `rest()` reads a connection until it is
// closed.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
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

const THREADS = 3;
const CANCEL_BYTES = 16;
const READY_FOR_QUERY_BYTES = 6;
const TOO_MANY_CONNECTIONS = "53300";
const CONNECTION_FAILURE = "08006";

type Session = Awaited<ReturnType<typeof establishSession>>;

/** Opens 15 sessions, five on each of the three threads. */
async function fillAllThreads(
  fixture: RouterFixture,
  id = 1,
  portKind: "read_write" | "read_only" = "read_write",
): Promise<Session[]> {
  const sessions: Session[] = [];
  const add = async (count: number): Promise<void> => {
    while (sessions.length < count) {
      sessions.push(await establishSession(fixture, id, portKind));
    }
  };
  await add(5);
  await fixture.until(({ threads }) => threads.length === 2);
  await add(10);
  await fixture.until(({ threads }) => threads.length === THREADS);
  await add(15);
  const { threads } = await fixture.router.stats();
  assertEquals(threads, [5, 5, 5]);
  return sessions;
}

Deno.test("a router adds threads as clients come, and balances clients over them", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);

  for (const { client, server } of sessions) {
    await echo(client, server, "to the server");
    await echo(server, client, "to the client");
  }

  const stats = await fixture.router.stats();
  assertEquals(stats.sessions, [{ port: "read_write", node: 1, role: "primary", epoch: 1, count: 15 }]);
  assertEquals(stats.accepted, 15);
  assert(stats.bytes_from_clients >= 15 * "to the server".length);
});

Deno.test("a router that is limited to one thread starts no other", async () => {
  await using fixture = await openRouterFixture({ threads: 1 });
  for (let remaining = 12; remaining > 0; remaining--) await establishSession(fixture);

  assertEquals((await fixture.router.stats()).threads, [12]);
});

Deno.test("all threads terminate their writers when a change of primary begins", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);

  fixture.know({ phase: sealingPhase(2) });

  for (const { client, server } of sessions) {
    assertStringIncludes(await client.rest(), CONNECTION_FAILURE);
    assertEquals(await server.rest(), "");
  }
  const { terminated, threads } = await fixture.router.stats();
  assertEquals([terminated.primary_changed, threads], [15, [0, 0, 0]]);
});

Deno.test("a router's threads share max_connections and max_waiting, and reuse freed slots", async () => {
  await using fixture = await openRouterFixture({
    threads: THREADS,
    maxConnections: 16,
    // One address may use half of these.
    maxWaiting: 4,
  });
  const sessions = await fillAllThreads(fixture);

  for (const { client, server } of sessions.slice(3)) {
    client[Symbol.dispose]();
    await server.rest();
    server[Symbol.dispose]();
  }
  await fixture.until(({ threads }) => threads.every((count) => count <= 3));

  // Three sessions are left, so 13 more reach the limit.
  for (let remaining = 13; remaining > 0; remaining--) await establishSession(fixture);
  assertStringIncludes(await (await fixture.login()).rest(), TOO_MANY_CONNECTIONS);

  fixture.know({ phase: sealingPhase(2) });
  await fixture.until(({ threads }) => threads.every((count) => count === 0));
  await fixture.login();
  await fixture.login();
  await fixture.until(({ waiting }) => waiting === 2);
  assertStringIncludes(await (await fixture.login()).rest(), TOO_MANY_CONNECTIONS);
  const { refused } = await fixture.router.stats();
  assertEquals([refused.waiting_full, refused.too_many], [1, 1]);
});

Deno.test("a router's threads share one round robin over the standbys", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);

  for (let remaining = 5; remaining > 0; remaining--) {
    sessions.push(await establishSession(fixture, 2, "read_only"));
    sessions.push(await establishSession(fixture, 3, "read_only"));
  }

  const { sessions: counts } = await fixture.router.stats();
  assertEquals(counts.filter(({ epoch }) => epoch === 0).map(({ count }) => count), [5, 5]);
});

Deno.test("a cancel request reaches its session in any thread", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);
  const reader = await establishSession(fixture, 2, "read_only");

  for (const index of sessions.keys()) {
    // A fake server numbers its sessions from 1, and their keys from 1001.
    const packet = cancelPacket(index + 1, 1001 + index);
    const cancel = await fixture.dial();
    await cancel.send(packet);
    const forwarded = await fakeServerOf(fixture, 1).next();
    assertEquals(await forwarded.take(CANCEL_BYTES), packet);
    forwarded[Symbol.dispose]();
    assertEquals(await cancel.rest(), "");
  }

  await echo(reader.client, reader.server, "unhurt");
  assertEquals(fakeServerOf(fixture, 1).count(), 2 * sessions.length);
  assertEquals(fakeServerOf(fixture, 2).count(), 1);
  await fixture.until(({ pending_cancels }) => pending_cancels === 0);
});

Deno.test("a cancel request with a key that no thread knows goes once to every server with encrypted sessions", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  // Sessions behind TLS in all threads: their keys can't be seen.
  await fillAllThreads(fixture);
  for (let remaining = THREADS; remaining > 0; remaining--) {
    const encrypted = await fixture.dial("read_only");
    await encrypted.send(TLS_REQUEST_PACKET);
    const server = await fakeServerOf(fixture, remaining % 2 === 1 ? 2 : 3).next();
    await server.take(TLS_REQUEST_PACKET.length);
    await server.send("S");
    await encrypted.take(1);
  }

  const before = fixture.servers.map((server) => server.count());
  const cancel = await fixture.dial();
  await cancel.send(cancelPacket(77, 78));

  for (const server of fixture.servers.slice(1)) {
    const forwarded = await server.next();
    assertEquals(await forwarded.take(CANCEL_BYTES), cancelPacket(77, 78));
    forwarded[Symbol.dispose]();
  }
  assertEquals(await cancel.rest(), "");
  assertEquals(
    fixture.servers.map((server) => server.count()),
    before.map((count, index) => index === 0 ? count : count + 1),
  );
});

/** Sends a cancel request for each session, all of which wait for standbys. Returns what each gets until it is closed. */
async function holdCancels(fixture: RouterFixture, count: number): Promise<Promise<string>[]> {
  fixture.know({ waits: true });
  const answers: Promise<string>[] = [];
  let closed = 0;
  for (let index = 0; index < count; index++) {
    // A request for another thread's session counts in both threads, so only an increase shows that it has arrived.
    const before = (await fixture.router.stats()).pending_cancels + closed;
    const cancel = await fixture.dial();
    await cancel.send(cancelPacket(index + 1, 1001 + index));
    answers.push(cancel.rest().finally(() => closed++));
    // The router closes the connection of a request that another thread has held for some seconds.
    await fixture.until(({ pending_cancels }) => pending_cancels + closed > before);
    // Threads answer in order, so the session's thread has the request after this.
    await fixture.router.stats();
  }
  await untilCancelsLookedUp(fixture);
  return answers;
}

Deno.test("a cancel request of another thread is held while the commit waits, and dropped when the statement is over", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);
  const cancels = await holdCancels(fixture, sessions.length);

  for (const [index, { server, client }] of sessions.entries()) {
    // The first one's statement goes on after the wait.
    if (index === 0) continue;
    await server.send(protocolMessage("Z", "I"));
    await client.take(READY_FOR_QUERY_BYTES);
  }
  fixture.know({ waits: false });
  const forwarded = await fakeServerOf(fixture, 1).next();
  assertEquals(await forwarded.take(CANCEL_BYTES), cancelPacket(1, 1001));

  forwarded[Symbol.dispose]();
  for (const cancel of cancels) assertEquals(await cancel, "");
  assertEquals(fakeServerOf(fixture, 1).count(), sessions.length + 1);
  assertEquals((await fixture.router.stats()).delayed_cancels, sessions.length);
});

Deno.test("a cancel request of another thread is dropped when the epoch is over", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const sessions = await fillAllThreads(fixture);
  const cancels = await holdCancels(fixture, sessions.length);

  fixture.know({ phase: sealingPhase(2) });

  for (const cancel of cancels) assertEquals(await cancel, "");
  assertEquals(fakeServerOf(fixture, 1).count(), sessions.length);
});

Deno.test("a router's threads drain and resume together", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const [session] = await fillAllThreads(fixture);

  await fixture.router.setDrained(true);
  const isRefused = await fixture.dial().then(() => false, () => true);
  assert(isRefused);

  if (session) await echo(session.client, session.server, "still here");
  await fixture.router.setDrained(false);

  for (let remaining = THREADS; remaining > 0; remaining--) await establishSession(fixture);
});

Deno.test("a router's threads leak no file descriptors over many short sessions", async () => {
  await using fixture = await openRouterFixture({ threads: THREADS });
  const countFiles = (): number => [...Deno.readDirSync("/proc/self/fd")].length;

  await fillAllThreads(fixture);
  const before = countFiles();

  for (let remaining = 300; remaining > 0; remaining--) {
    const { client, server } = await establishSession(fixture);
    const [first, second] = remaining % 2 === 0 ? [client, server] : [server, client];
    first[Symbol.dispose]();
    await second.rest();
    second[Symbol.dispose]();
  }
  await fixture.until(({ threads }) => threads.reduce((sum, count) => sum + count) === 15);

  assert(countFiles() <= before + 2, `${before} files, then ${countFiles()}`);
});
