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

type Session = Awaited<ReturnType<typeof establishSession>>;

/** Fills a router with sessions until all of its threads have some of them, and as many as the others. */
async function crowd(
  scene: RouterFixture,
  id = 1,
  portKind: "read_write" | "read_only" = "read_write",
): Promise<Session[]> {
  const sessions: Session[] = [];
  const add = async (count: number): Promise<void> => {
    while (sessions.length < count) {
      sessions.push(await establishSession(scene, id, portKind));
    }
  };
  await add(5);
  await scene.until(({ threads }) => threads.length === 2);
  await add(10);
  await scene.until(({ threads }) => threads.length === THREADS);
  await add(15);
  const { threads } = await scene.router.stats();
  assertEquals(threads, [5, 5, 5]);
  return sessions;
}

Deno.test("a router adds threads as clients come, and balances clients over them", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  for (const { client, server } of sessions) {
    await echo(client, server, "to the server");
    await echo(server, client, "to the client");
  }
  const stats = await scene.router.stats();
  assertEquals(stats.sessions, [{ port: "read_write", node: 1, role: "primary", epoch: 1, count: 15 }]);
  assertEquals(stats.accepted, 15);
  assert(stats.bytes_from_clients >= 15 * "to the server".length);
});

Deno.test("a router with one thread stays with it", async () => {
  await using scene = await openRouterFixture({ threads: 1 });
  for (let left = 12; left > 0; left--) await establishSession(scene);
  assertEquals((await scene.router.stats()).threads, [12]);
});

Deno.test("a router's threads end all sessions of an epoch when the attempt on the next is applied", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  scene.know({ phase: sealingPhase(2) });
  for (const { client, server } of sessions) {
    assertStringIncludes(await client.rest(), "08006");
    assertEquals(await server.rest(), "");
  }
  const { terminated, threads } = await scene.router.stats();
  assertEquals([terminated.primary_changed, threads], [15, [0, 0, 0]]);
});

Deno.test("a router's threads share its limits, and release what is free again", async () => {
  await using scene = await openRouterFixture({
    threads: THREADS,
    maxConnections: 16,
    // Half of them from one address.
    maxWaiting: 4,
  });
  const sessions = await crowd(scene);
  for (const { client, server } of sessions.slice(3)) {
    client[Symbol.dispose]();
    await server.rest();
    server[Symbol.dispose]();
  }
  await scene.until(({ threads }) => threads.every((count) => count <= 3));
  for (let left = 13; left > 0; left--) await establishSession(scene);
  assertStringIncludes(await (await scene.login()).rest(), "53300");
  scene.know({ phase: sealingPhase(2) });
  await scene.until(({ threads }) => threads.every((count) => count === 0));
  await scene.login();
  await scene.login();
  await scene.until(({ waiting }) => waiting === 2);
  assertStringIncludes(await (await scene.login()).rest(), "53300");
  const { refused } = await scene.router.stats();
  assertEquals([refused.waiting_full, refused.too_many], [1, 1]);
});

Deno.test("a router's threads share one round robin over the standbys", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  for (let left = 5; left > 0; left--) {
    sessions.push(await establishSession(scene, 2, "read_only"));
    sessions.push(await establishSession(scene, 3, "read_only"));
  }
  const { sessions: counts } = await scene.router.stats();
  assertEquals(counts.filter(({ epoch }) => epoch === 0).map(({ count }) => count), [5, 5]);
});

Deno.test("a cancel request reaches its session in whatever thread that is", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  const reader = await establishSession(scene, 2, "read_only");
  for (const at of sessions.keys()) {
    const packet = cancelPacket(at + 1, 1001 + at);
    const cancel = await scene.dial();
    await cancel.send(packet);
    const carried = await fakeServerOf(scene, 1).next();
    assertEquals(await carried.take(CANCEL_BYTES), packet);
    carried[Symbol.dispose]();
    assertEquals(await cancel.rest(), "");
  }
  await echo(reader.client, reader.server, "unhurt");
  assertEquals(fakeServerOf(scene, 1).count(), 2 * sessions.length);
  assertEquals(fakeServerOf(scene, 2).count(), 1);
  await scene.until(({ pending_cancels }) => pending_cancels === 0);
});

Deno.test("a cancel request with a key that no thread knows goes once to every server with encrypted sessions", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  // Sessions behind TLS in all threads: their keys can't be seen.
  await crowd(scene);
  for (let left = THREADS; left > 0; left--) {
    const hidden = await scene.dial("read_only");
    await hidden.send(TLS_REQUEST_PACKET);
    const server = await fakeServerOf(scene, left % 2 === 1 ? 2 : 3).next();
    await server.take(TLS_REQUEST_PACKET.length);
    await server.send("S");
    await hidden.take(1);
  }
  const before = scene.servers.map((server) => server.count());
  const cancel = await scene.dial();
  await cancel.send(cancelPacket(77, 78));
  for (const server of scene.servers.slice(1)) {
    const carried = await server.next();
    assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(77, 78));
    carried[Symbol.dispose]();
  }
  assertEquals(await cancel.rest(), "");
  assertEquals(scene.servers.map((server) => server.count()), before.map((count, at) => at === 0 ? count : count + 1));
});

/** Sends a cancel request for each session, all of which wait for standbys. Returns what each gets until it is closed. */
async function holdCancels(scene: RouterFixture, count: number): Promise<Promise<string>[]> {
  scene.know({ waits: true });
  const answers: Promise<string>[] = [];
  let closed = 0;
  for (let at = 0; at < count; at++) {
    // A request for another thread's session counts in both threads, so only an increase shows that it has arrived.
    const before = (await scene.router.stats()).pending_cancels + closed;
    const wire = await scene.dial();
    await wire.send(cancelPacket(at + 1, 1001 + at));
    answers.push(wire.rest().finally(() => closed++));
    // The router closes the connection of a request that another thread has held for some seconds.
    await scene.until(({ pending_cancels }) => pending_cancels + closed > before);
    // Threads answer in order, so the session's thread has the request after this.
    await scene.router.stats();
  }
  await untilCancelsLookedUp(scene);
  return answers;
}

Deno.test("a cancel request of another thread is held while the commit waits, and dropped when the statement is over", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  const cancels = await holdCancels(scene, sessions.length);
  for (const [at, { server, client }] of sessions.entries()) {
    // The first one's statement goes on after the wait.
    if (at === 0) continue;
    await server.send(protocolMessage("Z", "I"));
    await client.take(6);
  }
  scene.know({ waits: false });
  const carried = await fakeServerOf(scene, 1).next();
  assertEquals(await carried.take(CANCEL_BYTES), cancelPacket(1, 1001));
  carried[Symbol.dispose]();
  for (const cancel of cancels) assertEquals(await cancel, "");
  assertEquals(fakeServerOf(scene, 1).count(), sessions.length + 1);
  assertEquals((await scene.router.stats()).delayed_cancels, sessions.length);
});

Deno.test("a cancel request of another thread is dropped when the epoch is over", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const sessions = await crowd(scene);
  const cancels = await holdCancels(scene, sessions.length);
  scene.know({ phase: sealingPhase(2) });
  for (const cancel of cancels) assertEquals(await cancel, "");
  assertEquals(fakeServerOf(scene, 1).count(), sessions.length);
});

Deno.test("a router's threads drain and resume together", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const [session] = await crowd(scene);
  await scene.router.setDrained(true);
  const isRefused = await scene.dial().then(() => false, () => true);
  assert(isRefused);
  if (session) await echo(session.client, session.server, "still here");
  await scene.router.setDrained(false);
  for (let left = THREADS; left > 0; left--) await establishSession(scene);
});

Deno.test("a router's threads leak nothing over many short sessions", async () => {
  await using scene = await openRouterFixture({ threads: THREADS });
  const countFiles = (): number => [...Deno.readDirSync("/proc/self/fd")].length;
  await crowd(scene);
  const before = countFiles();
  for (let left = 300; left > 0; left--) {
    const { client, server } = await establishSession(scene);
    const [first, second] = left % 2 === 0 ? [client, server] : [server, client];
    first[Symbol.dispose]();
    await second.rest();
    second[Symbol.dispose]();
  }
  await scene.until(({ threads }) => threads.reduce((sum, count) => sum + count) === 15);
  assert(countFiles() <= before + 2, `${before} files, then ${countFiles()}`);
});
