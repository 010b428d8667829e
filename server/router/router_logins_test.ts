// Tests a real router's limit on concurrent logins, in front of fake PostgreSQL servers, of which node 1 is the
// primary. `fixture.login()` connects and sends a startup packet, and `fixture.until()` polls the router's statistics.
// A server's `next()` accepts a connection without responding, and `session()` also completes its login with a
// greeting.
import { assertEquals, assertStringIncludes } from "@std/assert";
import {
  establishSession,
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  serverGreeting,
  type TestConnection,
  TLS_REQUEST_PACKET,
} from "../../tests/kits/server/router/router_kit.ts";

/** One address may use half of the slots, so this allows the tests two concurrent logins. */
const TWO_SLOTS = { maxLogins: 4 };
/** Completes a login. Its process ID and cancel key are arbitrary. */
const GREETING = serverGreeting(7, 7);
const TOO_MANY_CONNECTIONS = "53300";

/** Starts a login that takes a slot, and that the server does not answer yet. */
async function startLogin(fixture: RouterFixture): Promise<{ client: TestConnection; server: TestConnection }> {
  const client = await fixture.login();
  return { client, server: await fakeServerOf(fixture, 1).next() };
}

/** Starts a login, and waits until the router has queued it for lack of a slot. */
async function queueLogin(fixture: RouterFixture): Promise<TestConnection> {
  const client = await fixture.login();
  await fixture.until(({ waiting }) => waiting === 1);
  return client;
}

/** Waits until a client's login has reached the server, and completes it. */
async function assertAdmitted(fixture: RouterFixture, client: TestConnection): Promise<void> {
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
}

Deno.test("a login beyond the limit does not reach the server", async () => {
  await using fixture = await openRouterFixture(TWO_SLOTS);
  await startLogin(fixture);
  await startLogin(fixture);

  await queueLogin(fixture);

  assertEquals(fakeServerOf(fixture, 1).count(), 2);
});

Deno.test("a completed login passes its slot to a queued one", async () => {
  await using fixture = await openRouterFixture(TWO_SLOTS);
  await startLogin(fixture);
  const { client, server } = await startLogin(fixture);
  const queued = await queueLogin(fixture);

  await server.send(GREETING);
  await client.take(GREETING_BYTES);

  // The queued login is the server's third connection.
  await fixture.until(() => fakeServerOf(fixture, 1).count() === 3);
  // Both slots are taken again.
  await queueLogin(fixture);
  await assertAdmitted(fixture, queued);
});

Deno.test("a client that disconnects during its login passes its slot to a queued one", async () => {
  await using fixture = await openRouterFixture(TWO_SLOTS);
  const { client, server } = await startLogin(fixture);
  await startLogin(fixture);
  const queued = await queueLogin(fixture);

  client[Symbol.dispose]();
  // Like PostgreSQL, the server closes its end when it learns of that.
  await server.rest();
  server[Symbol.dispose]();

  await assertAdmitted(fixture, queued);
});

Deno.test("a client that gets no login slot is refused with an error that names max_logins", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 1 });
  await startLogin(fixture);
  // How long a queued login waits. Any short time would do.
  await fixture.configure({ waitTimeoutMs: 300 });

  const late = await fixture.login();
  const response = await late.rest();

  assertStringIncludes(response, TOO_MANY_CONNECTIONS);
  assertStringIncludes(response, "max_logins");
  const { refused } = await fixture.router.stats();
  assertEquals(refused.logins_full, 1);
});

/** Starts a login whose TLS the router passes through. `relay` sends opaque bytes from one end to the other. */
async function startEncryptedLogin(
  fixture: RouterFixture,
): Promise<(from: "client" | "server", bytes: number) => Promise<void>> {
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await client.take(1);
  return async (from, bytes) => {
    const [sender, receiver] = from === "client" ? [client, server] : [server, client];
    await sender.send("x".repeat(bytes));
    await receiver.take(bytes);
  };
}

// The router cannot read such a login, so it guesses its end from the sizes of the messages. A response is long
// from 300 bytes on. The sizes here are only typical ones.
Deno.test("a TLS passthrough login counts as complete after the server's second long response", async () => {
  await using fixture = await openRouterFixture({ maxLogins: 1 });
  const relay = await startEncryptedLogin(fixture);
  await relay("client", 517); // ClientHello.
  await relay("server", 1200); // The first long response: the handshake, in two parts.
  await relay("server", 400);
  await relay("client", 150); // The startup packet.
  await relay("server", 90); // The password request.
  await relay("client", 120); // The password.
  // It is the server's turn now. During the client's, a queued login could evict this one after a second.
  const queued = await queueLogin(fixture);

  await relay("server", 420); // The second long response: the greeting.

  await assertAdmitted(fixture, queued);
});

Deno.test("connections that send nothing are limited per address, without filling the router", async () => {
  await using fixture = await openRouterFixture({ maxConnections: 200 });
  // One address may use half of max_connections plus an allowance of 1000 for clients that have not started yet.
  const addressLimit = (200 + 1000) / 2;
  const excess = 100;

  const silentClients = await Promise.all(Array.from({ length: addressLimit + excess }, () => fixture.dial()));
  const { connecting, refused } = await fixture.until(({ accepted, refused }) =>
    accepted + (refused.too_many ?? 0) + (refused.logins_full ?? 0) === silentClients.length
  );

  assertEquals(connecting, addressLimit);
  assertEquals(refused.logins_full, excess);
  assertEquals(refused.too_many, 0);

  // The limit is lifted when they leave.
  for (const client of silentClients) client[Symbol.dispose]();
  await fixture.until(({ connecting }) => connecting === 0);
  await establishSession(fixture);
});

Deno.test("a queued login evicts one whose client is unresponsive, rather than one whose server is slow", async () => {
  await using fixture = await openRouterFixture(TWO_SLOTS);
  const slow = await startLogin(fixture);
  const unresponsive = await startLogin(fixture);
  const passwordRequest = protocolMessage("R", "\0\0\0\x03");
  await unresponsive.server.send(passwordRequest);

  const queued = await fixture.login();

  // This returns once the router has closed the connection.
  await unresponsive.client.rest();
  await assertAdmitted(fixture, queued);
  await slow.server.send(GREETING);
  await slow.client.take(GREETING_BYTES);
});
