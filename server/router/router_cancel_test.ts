// Tests cancel requests against fake PostgreSQL servers. A request is held while its backend waits for synchronous
// standbys, because cancelling that wait would report an unreplicated commit as successful.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import {
  cancelPacket,
  type FakeServer,
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  TLS_REQUEST_PACKET,
  untilCancelsLookedUp,
} from "../../tests/kits/server/router/router_kit.ts";
import { openPhase, sealingPhase } from "../../tests/kits/server/router/routes_kit.ts";
import { MAX_ADDRESS_CANCELS_PER_S } from "./data_path/ipc/address_quotas.ts";

const CANCEL_BYTES = 16;
const READY_FOR_QUERY_BYTES = 6;
/** Has the process ID and key that a fake server gives its first session. */
const CANCEL_FIRST_SESSION = cancelPacket(1, 1001);
const CANCEL_UNKNOWN_KEY = cancelPacket(77, 78);

Deno.test("a router forwards a cancel request only to the server of its session", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.login("read_only");
  await fakeServerOf(fixture, 2).session();
  await client.take(GREETING_BYTES);

  const cancel = await fixture.dial();
  await cancel.send(CANCEL_FIRST_SESSION);

  const forwarded = await fakeServerOf(fixture, 2).next();
  assertEquals(await forwarded.take(CANCEL_BYTES), CANCEL_FIRST_SESSION);
  forwarded[Symbol.dispose]();
  assertEquals(await cancel.rest(), "");
  assertEquals(fakeServerOf(fixture, 1).count(), 0);
});

Deno.test("a router forwards a cancel request with an unknown key to the servers of its encrypted sessions", async () => {
  await using fixture = await openRouterFixture();
  // A session behind TLS: its key can't be seen.
  const encrypted = await fixture.dial();
  await encrypted.send(TLS_REQUEST_PACKET);
  const primary = await fakeServerOf(fixture, 1).next();
  await primary.take(TLS_REQUEST_PACKET.length);
  await primary.send("S");
  await encrypted.take(1);

  const reader = await fixture.login("read_only");
  await fakeServerOf(fixture, 2).session();
  await reader.take(GREETING_BYTES);

  const cancel = await fixture.dial();
  await cancel.send(CANCEL_UNKNOWN_KEY);

  const forwarded = await fakeServerOf(fixture, 1).next();
  assertEquals(await forwarded.take(CANCEL_BYTES), CANCEL_UNKNOWN_KEY);
  forwarded[Symbol.dispose]();
  assertEquals(await cancel.rest(), "");
  assertEquals(fixture.servers.map((server) => server.count()), [2, 1, 0]);
});

Deno.test("a router drops a cancel request with a wrong key without querying any node", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.login();
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);

  for (const [pid, key] of [[1, 1002], [2, 1001], [77, 78]] as const) {
    const cancel = await fixture.dial();
    await cancel.send(cancelPacket(pid, key));
    assertEquals(await cancel.rest(), "");
  }

  assertEquals(fakeServerOf(fixture, 1).count(), 1);
  assertEquals(fixture.questions(), 0);
});

Deno.test("a router rate-limits cancel requests from one address", async () => {
  await using fixture = await openRouterFixture();
  const encrypted = await fixture.dial();
  await encrypted.send(TLS_REQUEST_PACKET);
  const primary = await fakeServerOf(fixture, 1).next();
  await primary.take(TLS_REQUEST_PACKET.length);
  await primary.send("S");
  await encrypted.take(1);

  const count = 500;
  const startedMs = performance.now();
  await Promise.all(Array.from({ length: count }, async (_, index) => {
    const cancel = await fixture.dial();
    await cancel.send(cancelPacket(index, index));
  }));

  const { dropped_cancels } = await fixture.until(({ accepted, connecting }) =>
    accepted === count + 1 && connecting === 0
  );
  // The limit applies to each second that the flood has touched.
  const seconds = Math.ceil((performance.now() - startedMs) / 1000) + 1;
  assert(count - dropped_cancels <= seconds * MAX_ADDRESS_CANCELS_PER_S, `${dropped_cancels}`);
});

Deno.test("a router drops a second cancel request for a statement while the first is pending", async () => {
  await using fixture = await openRouterFixture();
  await holdCancelRequest(fixture);
  const again = await fixture.dial();
  await again.send(CANCEL_FIRST_SESSION);

  assertEquals(await again.rest(), "");
  const { pending_cancels, dropped_cancels } = await fixture.router.stats();
  assertEquals([pending_cancels, dropped_cancels], [1, 1]);
});

Deno.test("a router forwards a cancel request whose sender has disconnected", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.login();
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);

  const cancel = await fixture.dial();
  await cancel.send(CANCEL_FIRST_SESSION);
  cancel[Symbol.dispose]();

  const forwarded = await fakeServerOf(fixture, 1).next();
  assertEquals(await forwarded.take(CANCEL_BYTES), CANCEL_FIRST_SESSION);
});

/** A session whose statement waits for standbys, and a cancel request that is held for it. */
async function holdCancelRequest(fixture: RouterFixture): Promise<{
  server: Awaited<ReturnType<FakeServer["session"]>>;
  client: Awaited<ReturnType<RouterFixture["login"]>>;
  cancel: Awaited<ReturnType<RouterFixture["dial"]>>;
}> {
  const client = await fixture.login();
  const server = await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
  fixture.know({ waits: true });
  const cancel = await fixture.dial();
  await cancel.send(CANCEL_FIRST_SESSION);
  await fixture.until(({ pending_cancels }) => pending_cancels === 1);
  await untilCancelsLookedUp(fixture);
  return { client, server, cancel };
}

Deno.test("a router holds a cancel request while the commit waits, and drops it when the statement is over", async () => {
  await using fixture = await openRouterFixture();
  const { server, client, cancel } = await holdCancelRequest(fixture);

  await server.send(protocolMessage("Z", "I"));
  await client.take(READY_FOR_QUERY_BYTES);

  fixture.know({ waits: false });

  assertEquals(await cancel.rest(), "");
  assertEquals(fakeServerOf(fixture, 1).count(), 1);
  const { delayed_cancels } = await fixture.router.stats();
  assertEquals(delayed_cancels, 1);
});

Deno.test("a router forwards a held cancel request if the statement continues after the wait", async () => {
  await using fixture = await openRouterFixture();
  await holdCancelRequest(fixture);

  fixture.know({ waits: false });
  const forwarded = await fakeServerOf(fixture, 1).next();

  assertEquals(await forwarded.take(CANCEL_BYTES), CANCEL_FIRST_SESSION);
});

Deno.test("a router drops a held cancel request when the epoch is over", async () => {
  await using fixture = await openRouterFixture();
  const { cancel, client } = await holdCancelRequest(fixture);

  fixture.know({ phase: sealingPhase(2) });
  assertEquals(await cancel.rest(), "");
  assertStringIncludes(await client.rest(), "08006");

  fixture.know({ phase: openPhase(1), waits: false });
  await fixture.until(({ pending_cancels }) => pending_cancels === 0);
  assertEquals(fakeServerOf(fixture, 1).count(), 1);
});
