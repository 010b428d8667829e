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
  await using scene = await openRouterFixture({ maxLogins: 4 });
  const server = fakeServerOf(scene, 1);
  // Half of them from one address.
  const stuck = await scene.login();
  await server.next();
  const first = await scene.login();
  await scene.until(() => server.count() === 2);
  const second = await scene.login();
  await scene.until(({ waiting }) => waiting === 1);
  assertEquals(server.count(), 2);
  await server.session();
  await first.take(GREETING_BYTES);
  await scene.until(() => server.count() === 3);
  const third = await scene.login();
  await scene.until(({ waiting }) => waiting === 1);
  // One that hangs up leaves its place too.
  stuck[Symbol.dispose]();
  await server.session();
  await second.take(GREETING_BYTES);
  await server.session();
  await third.take(GREETING_BYTES);
});

Deno.test("a client that gets no login slot is told why", async () => {
  await using scene = await openRouterFixture({ maxLogins: 1 });
  await scene.login();
  await fakeServerOf(scene, 1).next();
  await scene.configure({ waitTimeoutMs: 300 });
  const late = await scene.login();
  const said = await late.rest();
  assertStringIncludes(said, "53300");
  assertStringIncludes(said, "max_logins");
  const { refused } = await scene.router.stats();
  assertEquals(refused.logins_full, 1);
});

/** A session behind TLS, of which nothing can be read but how much is said. */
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
  await using scene = await openRouterFixture({ maxLogins: 1 });
  const client = await scene.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(scene, 1).next();
  const say = await encrypt(client, server);
  // Greeting and certificate, then the question for a password.
  await say(client, 517);
  await say(server, 1200);
  await say(server, 400);
  await say(client, 150);
  await say(server, 90);
  await say(client, 120);
  // It is the server's turn now. During the client's, a waiting session could evict this login after a second.
  const next = await scene.login();
  await scene.until(({ waiting }) => waiting === 1);
  await say(server, 420);
  await fakeServerOf(scene, 1).session();
  await next.take(GREETING_BYTES);
});

Deno.test("clients of one address that say nothing don't shut others out", async () => {
  await using scene = await openRouterFixture({ maxConnections: 200 });
  const silent = await Promise.all(Array.from({ length: 700 }, () => scene.dial()));
  const { connecting, refused } = await scene.until(({ accepted, refused }) =>
    accepted + (refused.too_many ?? 0) + (refused.logins_full ?? 0) === silent.length
  );
  // The router is not full, and must not be reported as such.
  assertEquals([connecting, refused.logins_full, refused.too_many], [600, 100, 0]);
  for (const wire of silent) wire[Symbol.dispose]();
  await scene.until(({ connecting: connecting }) => connecting === 0);
  const { client } = await establishSession(scene);
  assert(client);
});

Deno.test("a login whose client is silent makes room for one that waits, and one whose server is slow does not", async () => {
  await using scene = await openRouterFixture({ maxLogins: 4 });
  const server = fakeServerOf(scene, 1);
  const patient = await scene.login();
  const slow = await server.next();
  const silent = await scene.login();
  await (await server.next()).send(protocolMessage("R", "\0\0\0\x03"));
  const honest = await scene.login();
  await silent.rest();
  await server.session();
  await honest.take(GREETING_BYTES);
  await slow.send(serverGreeting(7, 7));
  await patient.take(GREETING_BYTES);
});
