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

const NEXT_EPOCH = {
  phase: openPhase(2),
  grant: { winner: 2, epoch: 2 },
  seen: reportsByMember([2, routedPrimaryReport(2, 2)], [3, routedStandbyReport(3, 2)]),
};

Deno.test("a router routes writers to the primary and relays their traffic", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  await echo(client, server, "to the server");
  await echo(server, client, "to the client");
  const { sessions } = await scene.router.stats();
  assertEquals(sessions, [{ port: "read_write", node: 1, role: "primary", epoch: 1, count: 1 }]);
});

Deno.test("a router lets writers wait for a primary, and connects them when it opens", async () => {
  await using scene = await openRouterFixture({}, { phase: sealingPhase(2) });
  const clients = [await scene.login(), await scene.login()];
  await scene.until(({ waiting }) => waiting === 2);
  scene.know(NEXT_EPOCH);
  for (const client of clients) {
    await fakeServerOf(scene, 2).session();
    await client.take(GREETING_BYTES);
  }
  const { waiting } = await scene.router.stats();
  assertEquals(waiting, 0);
});

Deno.test("a router turns a writer away that has waited long enough, and says why", async () => {
  await using scene = await openRouterFixture({ waitTimeoutMs: 200 }, { phase: sealingPhase(2) });
  await untilLeased(scene);
  const text = await (await scene.login()).rest();
  assertStringIncludes(text, "57P03");
  assertStringIncludes(text, "A primary change is in progress");
  const { refused } = await scene.router.stats();
  assertEquals(refused.wait_timeout, 1);
});

Deno.test("a router tells a client that asked for TLS in plaintext why it is refused", async () => {
  await using scene = await openRouterFixture({ waitTimeoutMs: 100 }, { phase: sealingPhase(2) });
  const client = await scene.dial();
  await client.send(TLS_REQUEST_PACKET);
  assertEquals(await client.take(1), Uint8Array.of("N".charCodeAt(0)));
  await client.send(startupPacket());
  assertStringIncludes(await client.rest(), "57P03");
});

Deno.test("a router turns clients away beyond its limits", async () => {
  await using scene = await openRouterFixture({ maxWaiting: 1, maxConnections: 2 }, { phase: sealingPhase(2) });
  await scene.login();
  await scene.until(({ waiting }) => waiting === 1);
  assertStringIncludes(await (await scene.login()).rest(), "53300");
  scene.know(NEXT_EPOCH);
  await fakeServerOf(scene, 2).session();
  const second = await scene.login();
  await fakeServerOf(scene, 2).session();
  assertStringIncludes(await (await scene.login()).rest(), "53300");
  const { refused } = await scene.router.stats();
  assertEquals([refused.waiting_full, refused.too_many], [1, 1]);
  second[Symbol.dispose]();
  await scene.until(({ sessions }) => sessions.every(({ count }) => count === 1));
  await establishSession(scene, 2);
});

Deno.test("a router ends sessions of an epoch when it applies the attempt on the next", async () => {
  await using scene = await openRouterFixture();
  const writer = await establishSession(scene);
  const reader = await establishSession(scene, 2, "read_only");
  scene.know({ phase: sealingPhase(2) });
  assertStringIncludes(await writer.client.rest(), "08006");
  assertEquals(await writer.server.rest(), "");
  await echo(reader.client, reader.server, "still here");
  const { terminated } = await scene.router.stats();
  assertEquals(terminated.primary_changed, 1);
});

Deno.test("a login that a change of primary cuts off is told to connect again", async () => {
  await using scene = await openRouterFixture();
  const client = await scene.login();
  await (await fakeServerOf(scene, 1).next()).take(startupPacket().length);
  scene.know({ phase: sealingPhase(2) });
  assertMatch(await client.rest(), /57P03.*reconnect to continue/);
});

Deno.test("a router ends readers of the standby that takes over", async () => {
  await using scene = await openRouterFixture();
  const [second, third] = [
    await establishSession(scene, 2, "read_only"),
    await establishSession(scene, 3, "read_only"),
  ];
  scene.know({ ...NEXT_EPOCH, phase: { kind: "granted", epoch: 2 } });
  assertStringIncludes(await second.client.rest(), "08006");
  await echo(third.client, third.server, "still here");
});

Deno.test("a router that has lost the quorum makes new writers wait and keeps old sessions", async () => {
  await using scene = await openRouterFixture({}, { electionTimeoutMs: 300 });
  const old = await establishSession(scene);
  scene.know({ hasContact: false });
  await scene.until(({ has_quorum }) => !has_quorum);
  const client = await scene.login();
  await scene.until(({ waiting }) => waiting === 1);
  await establishSession(scene, 2, "read_only");
  await echo(old.client, old.server, "still here");
  scene.know({ hasContact: true });
  await fakeServerOf(scene, 1).session();
  await client.take(GREETING_BYTES);
});

Deno.test("a router renews its lease for the current election timeout", async () => {
  await using scene = await openRouterFixture();
  scene.know({ electionTimeoutMs: 300 });
  await establishSession(scene);
  scene.know({ hasContact: false });
  // With the initial timeout, the lease would outlast the test.
  await scene.until(({ has_quorum }) => !has_quorum);
});

Deno.test("a router asks for the state to be confirmed while writers come, and only then", async () => {
  await using scene = await openRouterFixture();
  await establishSession(scene, 2, "read_only");
  assertEquals(scene.confirms(), 0);
  const count = 20;
  for (let left = count; left > 0; left--) await establishSession(scene);
  assert(scene.confirms() >= 1);
  assert(scene.confirms() <= count);
});

Deno.test("a router routes readers to standbys round robin, and skips one that can't be reached", async () => {
  await using scene = await openRouterFixture();
  await establishSession(scene, 2, "read_only");
  await establishSession(scene, 3, "read_only");
  fakeServerOf(scene, 2)[Symbol.dispose]();
  await establishSession(scene, 3, "read_only");
  await establishSession(scene, 3, "read_only");
  fakeServerOf(scene, 3)[Symbol.dispose]();
  await establishSession(scene, 1, "read_only");
});

Deno.test("a router lets readers wait where they must not go to the primary", async () => {
  await using scene = await openRouterFixture({ readOnlyFallback: false, waitTimeoutMs: 200 }, {
    seen: reportsByMember([1, routedPrimaryReport(1, 1)]),
  });
  const text = await (await scene.login("read_only")).rest();
  assertStringIncludes(text, "57P03");
  assertEquals(fakeServerOf(scene, 1).count(), 0);
});

Deno.test("a router tries a primary that can't be reached until the client has waited enough", async () => {
  await using scene = await openRouterFixture({ waitTimeoutMs: 400 });
  await untilLeased(scene);
  fakeServerOf(scene, 1)[Symbol.dispose]();
  const text = await (await scene.login()).rest();
  assertStringIncludes(text, "08006");
  assertStringIncludes(text, "node 1 is unreachable");
});

Deno.test("a router closes bad clients by their deadlines, and others are unhurt", async () => {
  await using scene = await openRouterFixture({ stallTimeoutMs: 300 });
  const good = await establishSession(scene);
  const deaf = await establishSession(scene);
  const strange = await scene.dial();
  await strange.send("GET / HTTP/1.1\r\n\r\n");
  // A client's deadline restarts when its server declines TLS, so this packet is there before the deadline runs.
  const half = await scene.dial();
  await half.send(TLS_REQUEST_PACKET);
  const declining = await fakeServerOf(scene, 1).next();
  await declining.take(TLS_REQUEST_PACKET.length);
  await half.send(startupPacket().subarray(0, 10));
  await scene.configure({ startupTimeoutMs: 300 });
  await declining.send("N");
  const silent = await scene.dial();
  // It never reads: what is for it fills all buffers, and holds its server back.
  const flood = deaf.server.send(new Uint8Array(64 << 20)).then(() => "taken", () => "cut");
  assertEquals(await silent.rest(), "");
  assertStringIncludes(await half.rest(), "08P01");
  assertEquals(await strange.rest(), "");
  assertEquals(await flood, "cut");
  await echo(good.client, good.server, "unhurt");
  const { refused, terminated } = await scene.router.stats();
  assertEquals([refused.startup_timeout, refused.bad_startup, terminated.stalled], [2, 1, 1]);
});

Deno.test("a router forwards a half-close", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  await client.conn.closeWrite();
  assertEquals(await server.rest(), "");
  await echo(server, client, "an answer all the same");
  await server.conn.closeWrite();
  assertEquals(await client.rest(), "");
  await scene.until(({ sessions }) => sessions.length === 0);
});

Deno.test("a half-closed client that reads slowly gets all that its server sent before it hung up", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  await client.conn.closeWrite();
  assertEquals(await server.rest(), "");
  const size = 16 << 20;
  const sending = server.send(new Uint8Array(size)).then(() => server.conn.closeWrite());
  let got = 0;
  for (const chunk = new Uint8Array(65_536);;) {
    const read = await client.conn.read(chunk);
    if (read === null) break;
    got += read;
    await scene.router.stats();
  }
  await sending;
  assertEquals(got, size);
});

Deno.test("a router applies backpressure to a fast side and loses no byte", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  const bytes = new Uint8Array(16 << 20);
  for (let at = 0; at < bytes.length; at += 4) {
    bytes[at] = at >>> 16;
    bytes[at + 1] = at >>> 8;
  }
  for (const [from, to] of [[client, server], [server, client]] as const) {
    const chunk = new Uint8Array(1 << 20);
    const sending = from.send(bytes);
    const got = new Uint8Array(bytes.length);
    for (let at = 0; at < bytes.length;) {
      const count = await to.conn.read(chunk) ?? 0;
      assert(count > 0);
      got.set(chunk.subarray(0, count), at);
      at += count;
    }
    await sending;
    assertEquals(asText(got), asText(bytes));
  }
});

/** Compared as one string: millions of numbers would take long. */
function asText(bytes: Uint8Array): string {
  return new TextDecoder("latin1").decode(bytes);
}

Deno.test("a router takes the client's address from a balancer, and nobody without one", async () => {
  await using scene = await openRouterFixture({ proxyProtocol: true });
  const client = await scene.dial();
  const signature = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];
  const address = [10, 1, 2, 3, 10, 9, 9, 9, 0x1f, 0x90, 0x1d, 8];
  await client.send(Uint8Array.of(...signature, 0x21, 0x11, 0, 12, ...address));
  await client.send(startupPacket());
  await fakeServerOf(scene, 1).session();
  await client.take(GREETING_BYTES);
  assertStringIncludes(await (await scene.login()).rest(), "PROXY");
});

Deno.test("a router continues in plaintext if the server does not encrypt, and passes encryption through if it does", async () => {
  await using scene = await openRouterFixture();
  const [clear, blind] = [await scene.dial(), await scene.dial()];
  const warning = protocolMessage("N", "RSyncRepWaitForLSN\0\0");
  await clear.send(TLS_REQUEST_PACKET);
  const plain = await fakeServerOf(scene, 1).next();
  await plain.take(TLS_REQUEST_PACKET.length);
  await plain.send("N");
  await clear.take(1);
  await clear.send(startupPacket());
  await plain.take(startupPacket().length);
  await plain.send(protocolMessage("Z", "I"));
  await clear.take(6);
  await plain.send(warning);
  assertEquals(await clear.rest(), "");
  await blind.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(scene, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await blind.take(1);
  await server.send(warning);
  assertEquals(await blind.take(warning.length), warning);
});

Deno.test("a router closes the connection instead of relaying the success of an unreplicated commit", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  await server.send(
    Uint8Array.of(
      ...protocolMessage("D", "a row"),
      ...protocolMessage("N", "SWARNING\0RSyncRepWaitForLSN\0\0"),
      ...protocolMessage("C", "COMMIT\0"),
      ...protocolMessage("Z", "I"),
    ),
  );
  assertEquals(await client.rest(), new TextDecoder().decode(protocolMessage("D", "a row")));
  const { terminated } = await scene.router.stats();
  assertEquals(terminated.cancelled_wait, 1);
});

Deno.test("a router that is drained takes nobody new, and resumes", async () => {
  await using scene = await openRouterFixture();
  const old = await establishSession(scene);
  const { drained } = await scene.router.setDrained(true);
  assertEquals(drained, true);
  await assertRejects(() => scene.dial(), Deno.errors.ConnectionRefused);
  await echo(old.client, old.server, "still here");
  await scene.router.setDrained(false);
  await establishSession(scene);
});

Deno.test("a router ends idle sessions if that is configured", async () => {
  await using scene = await openRouterFixture();
  const { client } = await establishSession(scene);
  await scene.configure({ idleTimeoutMs: 300 });
  assertEquals(await client.rest(), "");
  const { terminated } = await scene.router.stats();
  assertEquals(terminated.idle, 1);
});

Deno.test("a router says that its port is taken", async () => {
  await using scene = await openRouterFixture();
  const port = scene.router.ports.read_write ?? 0;
  await assertRejects(
    () => openRouterFixture({ readWrite: { host: "127.0.0.1", port } }),
    Error,
    "is already in use",
  );
});

Deno.test("a router leaks nothing over many short sessions", async () => {
  await using scene = await openRouterFixture();
  const countFiles = (): number => [...Deno.readDirSync("/proc/self/fd")].length;
  const round = async (count: number): Promise<void> => {
    for (let left = count; left > 0; left--) {
      const { client, server } = await establishSession(scene);
      (left % 2 === 0 ? client : server)[Symbol.dispose]();
      await (left % 2 === 0 ? server : client).rest();
      client[Symbol.dispose]();
      server[Symbol.dispose]();
    }
    await scene.until(({ sessions, connecting, waiting }) => sessions.length + connecting + waiting === 0);
  };
  await round(20);
  const before = countFiles();
  await round(500);
  assert(countFiles() <= before + 2, `${before} files, then ${countFiles()}`);
});

Deno.test("a server with a running statement learns that its client has disconnected", async () => {
  await using scene = await openRouterFixture();
  const { client, server } = await establishSession(scene);
  await client.send(protocolMessage("Q", "vacuum\0"));
  client[Symbol.dispose]();
  assertStringIncludes(await server.rest(), "vacuum");
});
