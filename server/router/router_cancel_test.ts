// Tests cancel requests through a real router, in front of fake PostgreSQL servers: node 1 is the primary, and nodes 2
// and 3 are standbys. A request is held while its backend waits for synchronous standbys, because cancelling that wait
// would report an unreplicated commit as successful. `fixture.know()` changes the router's view of the cluster. On a
// connection, `take(n)` reads n bytes, and `rest()` reads until it is closed.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import {
  cancelPacket,
  establishSession,
  fakeServerOf,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  type TestConnection,
  TLS_REQUEST_PACKET,
  untilCancelsLookedUp,
} from "../../tests/kits/server/router/router_kit.ts";
import { openPhase, sealingPhase } from "../../tests/kits/server/router/routes_kit.ts";
import { MAX_ADDRESS_CANCELS_PER_S } from "./data_path/ipc/address_quotas.ts";

const PRIMARY = 1;
const STANDBY = 2;
const CONNECTION_FAILURE = "08006";
/** The process ID and key that a fake server gives its first session. */
const FIRST = { pid: 1, key: 1001 };
const CANCEL_FIRST_SESSION = cancelPacket(FIRST.pid, FIRST.key);
const CANCEL_UNKNOWN_SESSION = cancelPacket(77, 78); // Arbitrary numbers.

/** Sends a cancel request on a connection of its own, as clients do, and returns that. */
async function sendCancel(fixture: RouterFixture, request: Uint8Array): Promise<TestConnection> {
  const canceller = await fixture.dial();
  await canceller.send(request);
  return canceller;
}

/** Asserts that a node's next connection carries this request, and closes it, as PostgreSQL does. */
async function assertForwarded(fixture: RouterFixture, node: number, request: Uint8Array): Promise<void> {
  using connection = await fakeServerOf(fixture, node).next();
  assertEquals(await connection.take(request.length), request);
}

/** Starts a session on the primary whose TLS the router passes through, so that it cannot see the cancel key. */
async function startEncryptedSession(fixture: RouterFixture): Promise<void> {
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, PRIMARY).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  await client.take(1);
}

/** Starts a session whose statement waits for standbys, and sends a cancel request that the router holds. */
async function holdCancelRequest(
  fixture: RouterFixture,
): Promise<Record<"client" | "server" | "canceller", TestConnection>> {
  const session = await establishSession(fixture);
  // `waits` is whether the primary's backends are waiting for standbys.
  fixture.know({ waits: true });
  const canceller = await sendCancel(fixture, CANCEL_FIRST_SESSION);
  await fixture.until(({ pending_cancels }) => pending_cancels === 1);
  await untilCancelsLookedUp(fixture);
  return { ...session, canceller };
}

function assertPrimaryGotNoCancel(fixture: RouterFixture): void {
  assertEquals(fakeServerOf(fixture, PRIMARY).count(), 1, "the session is the primary's only connection");
}

Deno.test("a router forwards a cancel request only to the server of its session", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture, STANDBY, "read_only");

  const canceller = await sendCancel(fixture, CANCEL_FIRST_SESSION);

  await assertForwarded(fixture, STANDBY, CANCEL_FIRST_SESSION);
  assertEquals(await canceller.rest(), "");
  assertEquals(fakeServerOf(fixture, PRIMARY).count(), 0);
});

Deno.test("a router forwards a request with an unknown key only to servers with encrypted sessions", async () => {
  await using fixture = await openRouterFixture();
  await startEncryptedSession(fixture);
  await establishSession(fixture, STANDBY, "read_only");

  const canceller = await sendCancel(fixture, CANCEL_UNKNOWN_SESSION);

  await assertForwarded(fixture, PRIMARY, CANCEL_UNKNOWN_SESSION);
  assertEquals(await canceller.rest(), "");
  assertEquals(fakeServerOf(fixture, PRIMARY).count(), 2, "a session and the request");
  assertEquals(fakeServerOf(fixture, STANDBY).count(), 1, "only a session");
  assertEquals(fakeServerOf(fixture, 3).count(), 0);
});

Deno.test("a router drops a cancel request that matches no session, without querying any node", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture);
  const wrongKey = cancelPacket(FIRST.pid, FIRST.key + 1);
  const wrongPid = cancelPacket(FIRST.pid + 1, FIRST.key);

  for (const request of [wrongKey, wrongPid, CANCEL_UNKNOWN_SESSION]) {
    const canceller = await sendCancel(fixture, request);
    assertEquals(await canceller.rest(), "");
  }

  assertPrimaryGotNoCancel(fixture);
  assertEquals(fixture.questions(), 0, "no query for waiting backends");
});

Deno.test("a router rate-limits cancel requests from one address", async () => {
  await using fixture = await openRouterFixture();
  // Any key might belong to this session, so only the limit drops requests.
  await startEncryptedSession(fixture);
  const count = 500;
  const startedMs = performance.now();

  await Promise.all(Array.from({ length: count }, (_, index) => sendCancel(fixture, cancelPacket(index, index))));
  // The router has accepted every request and the session, and has dealt with all of them.
  const stats = await fixture.until(({ accepted, connecting }) => accepted === count + 1 && connecting === 0);

  // The limit applies to each second of the clock. A flood that starts in the middle of one touches one more.
  const seconds = Math.ceil((performance.now() - startedMs) / 1000) + 1;
  const granted = count - stats.dropped_cancels;
  assert(granted <= seconds * MAX_ADDRESS_CANCELS_PER_S, `${granted} in ${seconds} seconds`);
});

Deno.test("a router forwards a cancel request whose sender has disconnected", async () => {
  await using fixture = await openRouterFixture();
  await establishSession(fixture);

  const canceller = await sendCancel(fixture, CANCEL_FIRST_SESSION);
  canceller[Symbol.dispose]();

  await assertForwarded(fixture, PRIMARY, CANCEL_FIRST_SESSION);
});

Deno.test("a router drops a second cancel request for a statement while it holds the first", async () => {
  await using fixture = await openRouterFixture();
  await holdCancelRequest(fixture);

  const second = await sendCancel(fixture, CANCEL_FIRST_SESSION);

  assertEquals(await second.rest(), "");
  const stats = await fixture.router.stats();
  assertEquals(stats.pending_cancels, 1);
  assertEquals(stats.dropped_cancels, 1);
});

Deno.test("a router drops a held cancel request if the statement has ended with the wait", async () => {
  await using fixture = await openRouterFixture();
  const { server, client, canceller } = await holdCancelRequest(fixture);
  const readyForQuery = protocolMessage("Z", "I");

  await server.send(readyForQuery);
  await client.take(readyForQuery.length);
  fixture.know({ waits: false });

  assertEquals(await canceller.rest(), "");
  assertPrimaryGotNoCancel(fixture);
  const { delayed_cancels } = await fixture.router.stats();
  assertEquals(delayed_cancels, 1, "it is counted as having been held");
});

Deno.test("a router forwards a held cancel request if the statement continues after the wait", async () => {
  await using fixture = await openRouterFixture();
  await holdCancelRequest(fixture);

  fixture.know({ waits: false });

  await assertForwarded(fixture, PRIMARY, CANCEL_FIRST_SESSION);
});

Deno.test("a router drops a held cancel request permanently when a failover begins", async () => {
  await using fixture = await openRouterFixture();
  const { canceller, client } = await holdCancelRequest(fixture);

  // Sealing is the first phase of a failover, here to the cluster's second primary.
  fixture.know({ phase: sealingPhase(2) });
  assertEquals(await canceller.rest(), "");
  assertStringIncludes(await client.rest(), CONNECTION_FAILURE);

  // Not even a return to the first primary revives the request.
  fixture.know({ phase: openPhase(1), waits: false });
  await fixture.until(({ pending_cancels }) => pending_cancels === 0);
  assertPrimaryGotNoCancel(fixture);
});
