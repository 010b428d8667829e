// Tests the router's limit on concurrent logins, against fake PostgreSQL servers. `next()` accepts a connection
// without responding, and `session()` also completes its login.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import {
  establishSession,
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  serverGreeting,
  type TestConnection,
  TLS_REQUEST_PACKET,
} from "../../tests/kits/server/router/router_kit.ts";

Deno.test("a router limits concurrent logins, and starts the next when one completes", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 4 });
  const server = fakeServerOf(fixture, 1);

  // One address may use half of the four slots.
  const stuck = await fixture.login();
  await server.next();
  const first = await fixture.login();
  await fixture.until(() => server.count() === 2);

  const second = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  assertEquals(server.count(), 2);

  await server.session();
  await first.take(GREETING_BYTES);
  await fixture.until(() => server.count() === 3);

  const third = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);

  // A client that disconnects frees its slot too.
  stuck[Symbol.dispose]();
  await server.session();
  await second.take(GREETING_BYTES);
  await server.session();
  await third.take(GREETING_BYTES);
});

Deno.test("a client that gets no login slot is refused with an error that names max_logins", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 1 });
  await fixture.login();
  await fakeServerOf(fixture, 1).next();
  await fixture.configure({ waitTimeoutMs: 300 });
  const late = await fixture.login();
  const response = await late.rest();

  assertStringIncludes(response, "53300");
  assertStringIncludes(response, "max_logins");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.logins_full, 1);
});

/** Accepts the client's SSLRequest. Returns a function that relays `size` opaque bytes, like TLS records. */
async function encrypt(
  client: TestConnection,
  server: TestConnection,
): Promise<(from: TestConnection, size: number) => Promise<void>> {
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await client.take(1);
  return async (from, size) => {
    await from.send("x".repeat(size));
    await (from === client ? server : client).take(size);
  };
}

Deno.test("a TLS passthrough login counts as complete after the server's second long response", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 1 });
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  const exchange = await encrypt(client, server);

  // The sizes imitate a TLS handshake, followed by a password exchange.
  await exchange(client, 517);
  await exchange(server, 1200);
  await exchange(server, 400);
  await exchange(client, 150);
  await exchange(server, 90);
  await exchange(client, 120);

  // It is the server's turn now. During the client's, a waiting session could evict this login after a second.
  const next = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  await exchange(server, 420);
  await fakeServerOf(fixture, 1).session();
  await next.take(GREETING_BYTES);
});

Deno.test("idle connections from one address do not lock other clients out", async () => {
  await using fixture = await openRouterFixture({ maxConnections: 200 });
  const idleClients = await Promise.all(Array.from({ length: 700 }, () => fixture.dial()));
  const { connecting, refused } = await fixture.until(({ accepted, refused }) =>
    accepted + (refused.too_many ?? 0) + (refused.logins_full ?? 0) === idleClients.length
  );

  // The router is not full, and must not be reported as such.
  assertEquals([connecting, refused.logins_full, refused.too_many], [600, 100, 0]);

  for (const client of idleClients) client[Symbol.dispose]();
  await fixture.until(({ connecting }) => connecting === 0);
  const { client } = await establishSession(fixture);
  assert(client);
});

Deno.test("a waiting login evicts one whose client is unresponsive, but not one whose server is slow", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 4 });
  const server = fakeServerOf(fixture, 1);

  const slowServersClient = await fixture.login();
  const slow = await server.next();
  const unresponsive = await fixture.login();
  // AuthenticationCleartextPassword, which this client never answers.
  await (await server.next()).send(protocolMessage("R", "\0\0\0\x03"));

  const waitingClient = await fixture.login();
  await unresponsive.rest();
  await server.session();
  await waitingClient.take(GREETING_BYTES);

  await slow.send(serverGreeting(7, 7));
  await slowServersClient.take(GREETING_BYTES);
});
