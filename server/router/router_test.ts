// Tests a real router against three fake PostgreSQL servers: node 1 is the primary, and nodes 2 and 3 are standbys.
// `fixture.know()` changes the router's view of the cluster, and `fixture.until()` polls its statistics. On a
// connection, `take(n)` reads n bytes, and `rest()` reads until it is closed.
import { assert, assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import {
  echo,
  establishSession,
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  startupPacket,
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

/** The cluster after a failover to node 2. */
const NEXT_EPOCH = {
  phase: openPhase(2),
  grant: { winner: 2, epoch: 2 },
  seen: reportsByMember([2, routedPrimaryReport(2, 2)], [3, routedStandbyReport(3, 2)]),
};

Deno.test("a router routes writers to the primary and relays their traffic", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await echo(client, server, "to the server");
  await echo(server, client, "to the client");

  const { sessions } = await fixture.router.stats();
  assertEquals(sessions, [{ port: "read_write", node: 1, role: "primary", epoch: 1, count: 1 }]);
});

Deno.test("a router queues writers during a failover, and connects them to the new primary", async () => {
  await using fixture = await openRouterFixture({}, { phase: sealingPhase(2) });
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
  await using fixture = await openRouterFixture({ waitTimeoutMs: 200 }, { phase: sealingPhase(2) });
  await untilLeased(fixture);
  const text = await (await fixture.login()).rest();

  assertStringIncludes(text, CANNOT_CONNECT_NOW);
  assertStringIncludes(text, "A primary change is in progress");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.wait_timeout, 1);
});

Deno.test("a router tells a client that asked for TLS in plaintext why it is refused", async () => {
  await using fixture = await openRouterFixture({ waitTimeoutMs: 100 }, { phase: sealingPhase(2) });
  const client = await fixture.dial();

  await client.send(TLS_REQUEST_PACKET);
  assertEquals(await client.take(1), Uint8Array.of("N".charCodeAt(0)));

  await client.send(startupPacket());
  assertStringIncludes(await client.rest(), CANNOT_CONNECT_NOW);
});

Deno.test("a router refuses clients beyond max_waiting and max_connections", async () => {
  await using fixture = await openRouterFixture({ maxWaiting: 1, maxConnections: 2 }, { phase: sealingPhase(2) });
  await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  assertStringIncludes(await (await fixture.login()).rest(), TOO_MANY_CONNECTIONS);

  fixture.know(NEXT_EPOCH);
  await fakeServerOf(fixture, 2).session();
  const second = await fixture.login();
  await fakeServerOf(fixture, 2).session();
  assertStringIncludes(await (await fixture.login()).rest(), TOO_MANY_CONNECTIONS);
  const { refused } = await fixture.router.stats();
  assertEquals([refused.waiting_full, refused.too_many], [1, 1]);

  second[Symbol.dispose]();
  await fixture.until(({ sessions }) => sessions.every(({ count }) => count === 1));
  await establishSession(fixture, 2);
});

Deno.test("a router terminates writers, but not readers, when a change of primary begins", async () => {
  await using fixture = await openRouterFixture();
  const writer = await establishSession(fixture);
  const reader = await establishSession(fixture, 2, "read_only");

  fixture.know({ phase: sealingPhase(2) });
  assertStringIncludes(await writer.client.rest(), CONNECTION_FAILURE);
  assertEquals(await writer.server.rest(), "");

  await echo(reader.client, reader.server, "still here");
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.primary_changed, 1);
});

Deno.test("a login that is interrupted by a change of primary fails with a hint to reconnect", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.login();

  await (await fakeServerOf(fixture, 1).next()).take(startupPacket().length);
  fixture.know({ phase: sealingPhase(2) });

  assertMatch(await client.rest(), /57P03.*reconnect to continue/);
});

Deno.test("a router terminates the readers of the standby that is promoted", async () => {
  await using fixture = await openRouterFixture();
  const [second, third] = [
    await establishSession(fixture, 2, "read_only"),
    await establishSession(fixture, 3, "read_only"),
  ];

  fixture.know({ ...NEXT_EPOCH, phase: { kind: "granted", epoch: 2 } });
  assertStringIncludes(await second.client.rest(), CONNECTION_FAILURE);

  await echo(third.client, third.server, "still here");
});

Deno.test("a router that has lost the quorum makes new writers wait and keeps old sessions", async () => {
  await using fixture = await openRouterFixture({}, { electionTimeoutMs: 300 });
  const old = await establishSession(fixture);

  fixture.know({ hasContact: false });
  await fixture.until(({ has_quorum }) => !has_quorum);
  const client = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  await establishSession(fixture, 2, "read_only");
  await echo(old.client, old.server, "still here");

  fixture.know({ hasContact: true });
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
});

Deno.test("a router renews its lease for the current election timeout", async () => {
  await using fixture = await openRouterFixture();
  fixture.know({ electionTimeoutMs: 300 });
  await establishSession(fixture);

  fixture.know({ hasContact: false });
  // With the initial timeout, the lease would outlast the test.
  await fixture.until(({ has_quorum }) => !has_quorum);
});

Deno.test("a router confirms its routes with a quorum for writers, but not for readers", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture, 2, "read_only");
  assertEquals(fixture.confirms(), 0);

  const count = 20;
  for (let remaining = count; remaining > 0; remaining--) await establishSession(fixture);
  assert(fixture.confirms() >= 1);
  assert(fixture.confirms() <= count);
});

Deno.test("a router routes readers to standbys round robin, and skips one that can't be reached", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture, 2, "read_only");
  await establishSession(fixture, 3, "read_only");
  fakeServerOf(fixture, 2)[Symbol.dispose]();
  await establishSession(fixture, 3, "read_only");
  await establishSession(fixture, 3, "read_only");
  fakeServerOf(fixture, 3)[Symbol.dispose]();
  await establishSession(fixture, 1, "read_only");
});

Deno.test("a router does not send readers to the primary if the fallback is disabled", async () => {
  await using fixture = await openRouterFixture({ readOnlyFallback: false, waitTimeoutMs: 200 }, {
    seen: reportsByMember([1, routedPrimaryReport(1, 1)]),
  });
  const text = await (await fixture.login("read_only")).rest();

  assertStringIncludes(text, CANNOT_CONNECT_NOW);
  assertEquals(fakeServerOf(fixture, 1).count(), 0);
});

Deno.test("a router retries an unreachable primary until wait_timeout", async () => {
  await using fixture = await openRouterFixture({ waitTimeoutMs: 400 });
  await untilLeased(fixture);
  fakeServerOf(fixture, 1)[Symbol.dispose]();
  const text = await (await fixture.login()).rest();

  assertStringIncludes(text, CONNECTION_FAILURE);
  assertStringIncludes(text, "node 1 is unreachable");
});

Deno.test("a router disconnects stalled and malformed clients without affecting others", async () => {
  await using fixture = await openRouterFixture({ stallTimeoutMs: 300 });
  const healthy = await establishSession(fixture);
  const neverReading = await establishSession(fixture);

  const httpClient = await fixture.dial();
  await httpClient.send("GET / HTTP/1.1\r\n\r\n");

  // A client's deadline restarts when its server declines TLS, so this packet is there before the deadline runs.
  const partialStartup = await fixture.dial();
  await partialStartup.send(TLS_REQUEST_PACKET);
  const declining = await fakeServerOf(fixture, 1).next();
  await declining.take(TLS_REQUEST_PACKET.length);
  await partialStartup.send(startupPacket().subarray(0, 10));
  await fixture.configure({ startupTimeoutMs: 300 });
  await declining.send("N");

  const silent = await fixture.dial();
  // This client never reads, so the data fills all buffers and blocks its server.
  const flood = neverReading.server.send(new Uint8Array(64 << 20)).then(() => "taken", () => "cut");

  assertEquals(await silent.rest(), "");
  assertStringIncludes(await partialStartup.rest(), PROTOCOL_VIOLATION);
  assertEquals(await httpClient.rest(), "");
  assertEquals(await flood, "cut");

  await echo(healthy.client, healthy.server, "unhurt");
  const { refused, terminated } = await fixture.router.stats();
  assertEquals([refused.startup_timeout, refused.bad_startup, terminated.stalled], [2, 1, 1]);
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

  const size = 16 << 20;
  const sending = server.send(new Uint8Array(size)).then(() => server.conn.closeWrite());
  let received = 0;
  for (const chunk = new Uint8Array(65_536);;) {
    const read = await client.conn.read(chunk);
    if (read === null) break;
    received += read;
    await fixture.router.stats();
  }
  await sending;

  assertEquals(received, size);
});

Deno.test("a router applies backpressure to a fast side and loses no byte", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);
  const bytes = new Uint8Array(16 << 20);

  for (let offset = 0; offset < bytes.length; offset += 4) {
    bytes[offset] = offset >>> 16;
    bytes[offset + 1] = offset >>> 8;
  }

  for (const [from, to] of [[client, server], [server, client]] as const) {
    const chunk = new Uint8Array(1 << 20);
    const sending = from.send(bytes);
    const received = new Uint8Array(bytes.length);
    for (let offset = 0; offset < bytes.length;) {
      const count = await to.conn.read(chunk) ?? 0;
      assert(count > 0);
      received.set(chunk.subarray(0, count), offset);
      offset += count;
    }
    await sending;
    assertEquals(asText(received), asText(bytes));
  }
});

/** Compared as one string: millions of numbers would take long. */
function asText(bytes: Uint8Array): string {
  return new TextDecoder("latin1").decode(bytes);
}

Deno.test("a router with proxy_protocol accepts a client with a PROXY header, and refuses one without", async () => {
  await using fixture = await openRouterFixture({ proxyProtocol: true });
  const client = await fixture.dial();
  const signature = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];
  const address = [10, 1, 2, 3, 10, 9, 9, 9, 0x1f, 0x90, 0x1d, 8];

  // Version 2 with the PROXY command, TCP over IPv4, and 12 bytes of addresses and ports.
  await client.send(Uint8Array.of(...signature, 0x21, 0x11, 0, 12, ...address));
  await client.send(startupPacket());
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);

  assertStringIncludes(await (await fixture.login()).rest(), "PROXY");
});

Deno.test("a router continues in plaintext if the server does not encrypt, and passes encryption through if it does", async () => {
  await using fixture = await openRouterFixture();
  const [plaintextClient, tlsClient] = [await fixture.dial(), await fixture.dial()];
  const warning = protocolMessage("N", "RSyncRepWaitForLSN\0\0");

  // Without TLS, the router reads the warning of a cancelled commit wait, and closes the connection.
  await plaintextClient.send(TLS_REQUEST_PACKET);
  const plaintextServer = await fakeServerOf(fixture, 1).next();
  await plaintextServer.take(TLS_REQUEST_PACKET.length);
  await plaintextServer.send("N");
  await plaintextClient.take(1);
  await plaintextClient.send(startupPacket());
  await plaintextServer.take(startupPacket().length);
  await plaintextServer.send(protocolMessage("Z", "I"));
  await plaintextClient.take(protocolMessage("Z", "I").length);

  await plaintextServer.send(warning);
  assertEquals(await plaintextClient.rest(), "");

  // With TLS, it cannot read the same bytes, and relays them.
  await tlsClient.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();

  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await tlsClient.take(1);
  await server.send(warning);
  assertEquals(await tlsClient.take(warning.length), warning);
});

Deno.test("a router closes the connection instead of relaying the success of an unreplicated commit", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await server.send(
    Uint8Array.of(
      ...protocolMessage("D", "a row"),
      ...protocolMessage("N", "SWARNING\0RSyncRepWaitForLSN\0\0"),
      ...protocolMessage("C", "COMMIT\0"),
      ...protocolMessage("Z", "I"),
    ),
  );

  assertEquals(await client.rest(), new TextDecoder().decode(protocolMessage("D", "a row")));
  const { terminated } = await fixture.router.stats();
  assertEquals(terminated.cancelled_wait, 1);
});

Deno.test("a drained router keeps its sessions and refuses new connections until it resumes", async () => {
  await using fixture = await openRouterFixture();
  const old = await establishSession(fixture);
  const { drained } = await fixture.router.setDrained(true);
  assertEquals(drained, true);
  await assertRejects(() => fixture.dial(), Deno.errors.ConnectionRefused);

  await echo(old.client, old.server, "still here");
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

Deno.test("a router leaks no file descriptors over many short sessions", async () => {
  await using fixture = await openRouterFixture();
  const countFiles = (): number => [...Deno.readDirSync("/proc/self/fd")].length;
  const round = async (count: number): Promise<void> => {
    for (let remaining = count; remaining > 0; remaining--) {
      const { client, server } = await establishSession(fixture);
      (remaining % 2 === 0 ? client : server)[Symbol.dispose]();
      await (remaining % 2 === 0 ? server : client).rest();
      client[Symbol.dispose]();
      server[Symbol.dispose]();
    }
    await fixture.until(({ sessions, connecting, waiting }) => sessions.length + connecting + waiting === 0);
  };

  await round(20);
  const before = countFiles();
  await round(500);

  assert(countFiles() <= before + 2, `${before} files, then ${countFiles()}`);
});

Deno.test("a server with a running statement learns that its client has disconnected", async () => {
  await using fixture = await openRouterFixture();
  const { client, server } = await establishSession(fixture);

  await client.send(protocolMessage("Q", "vacuum\0"));
  client[Symbol.dispose]();

  assertStringIncludes(await server.rest(), "vacuum");
});
