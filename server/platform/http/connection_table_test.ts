// The connection table decides which HTTP connection is closed when the API is flooded or a time limit expires. A
// "costly" connection is one that has begun a TLS handshake.
import { assertEquals } from "@std/assert";
import { CONNECTION_BYTES, ConnectionTable, HTTP_LISTENER_LIMITS, type HttpConnection } from "./connection_table.ts";

/** Half of the connections may be unauthenticated. The time limits are arbitrary, but distinct. */
const LIMITS = { maxConnections: 16, firstRequestMs: 10, stallMs: 30, unauthenticatedMs: 50, idleMs: 60 };

interface Fixture {
  readonly table: ConnectionTable;
  /** The names of the connections that the table has closed. */
  readonly closed: string[];
  /** Adds an unauthenticated connection. `active` counts its requests in progress. */
  connect(name: string, state?: Partial<HttpConnection>): HttpConnection;
  connectUnauthenticated(...names: string[]): void;
  connectAuthenticated(...names: string[]): void;
}

/**
 * A table with eight slots for unauthenticated clients and eight for authenticated ones. A connection's address is the
 * first letter of its name, and all are opened at time 0.
 */
function createTable(): Fixture {
  const table = new ConnectionTable({ ...HTTP_LISTENER_LIMITS, ...LIMITS });
  const closed: string[] = [];

  function connect(name: string, state: Partial<HttpConnection> = {}): HttpConnection {
    return Object.assign(table.add(name.charAt(0), 0, () => closed.push(name)), state);
  }
  return {
    table,
    closed,
    connect,
    connectUnauthenticated: (...names) => names.forEach((name) => connect(name)),
    connectAuthenticated: (...names) => names.forEach((name) => table.trust(connect(name))),
  };
}

Deno.test("one address gets at most three quarters of the unauthenticated slots", () => {
  const { table, closed, connectUnauthenticated } = createTable();

  connectUnauthenticated("a1", "a2", "a3", "a4", "a5", "a6", "a7");

  // Three quarters of the 8 slots are 6, so the seventh connection displaces the oldest.
  assertEquals(closed, ["a1"]);
  assertEquals(table.stats().connections, 6);
});

Deno.test("the address with the most unauthenticated clients loses its oldest", () => {
  const { table, closed, connectUnauthenticated } = createTable();

  connectUnauthenticated("b1", "a1", "a2", "a3", "c1", "d1", "e1", "f1", "g1");

  // Nine connections compete for 8 slots. b1 is the oldest of all, but address a has the most.
  assertEquals(closed, ["a1"]);
  assertEquals(table.stats().connections, 8);
});

Deno.test("a flood evicts no authenticated client", () => {
  const { table, closed, connectAuthenticated, connectUnauthenticated } = createTable();
  connectAuthenticated("admin1", "admin2");

  connectUnauthenticated("a1", "a2", "a3", "a4", "a5", "a6", "a7");

  // Both authenticated connections remain, besides the 6 unauthenticated ones that one address may have.
  assertEquals(closed, ["a1"]);
  assertEquals(table.stats().connections, 8);
});

Deno.test("a flood from many addresses spares the new connection of an address that has authenticated", () => {
  const { table, closed, connectAuthenticated, connectUnauthenticated } = createTable();
  connectAuthenticated("a1");

  connectUnauthenticated("a2", "b1", "c1", "d1", "e1", "f1", "g1", "h1", "i1");

  // Nine connections compete for 8 slots, and a2 is the oldest. It stays, as does the authenticated a1.
  assertEquals(closed, ["b1"]);
  assertEquals(table.stats().connections, 9);
});

Deno.test("the address with the most authenticated connections loses one to a newcomer", () => {
  const { table, closed, connectAuthenticated } = createTable();
  connectAuthenticated("b1", "a1", "a2", "a3", "a4", "a5", "a6", "a7");

  connectAuthenticated("c1");

  assertEquals(closed, ["a1"]);
  assertEquals(table.stats().connections, 8);
});

// `hold()` charges a connection for an unread response, and a negative amount releases the charge. Each
// `CONNECTION_BYTES` take up one more slot.

Deno.test("unread responses take up the slots of unauthenticated clients", () => {
  const { table, closed, connect } = createTable();
  const lighter = connect("a1");
  const heavier = connect("b1");

  table.hold(heavier, 4 * CONNECTION_BYTES);
  table.hold(lighter, 3 * CONNECTION_BYTES);

  // With its own slot, b1 takes 5 and a1 takes 4, which is one more than the 8 that there are.
  assertEquals(closed, ["b1"]);
});

Deno.test("a response that has been read frees its slots", () => {
  const { table, closed, connect } = createTable();
  const first = connect("a1");
  const second = connect("b1");

  table.hold(first, 4 * CONNECTION_BYTES);
  table.hold(first, -4 * CONNECTION_BYTES);
  table.hold(second, 4 * CONNECTION_BYTES);

  // They take 1 + 5 of the 8 slots. Without the release, it would be 5 + 5.
  assertEquals(closed, []);
});

/** Asserts that a check of the time limits closes nothing at `limitMs`, and one connection just after it. */
function assertClosedAfter(table: ConnectionTable, closed: string[], limitMs: number): void {
  table.closeExpired(limitMs);
  assertEquals(closed, []);
  table.closeExpired(limitMs + 1);
  assertEquals(closed.length, 1);
}

Deno.test("a connection without a request is closed after firstRequestMs", () => {
  const { table, closed, connect } = createTable();

  connect("a");

  assertClosedAfter(table, closed, LIMITS.firstRequestMs);
});

Deno.test("an unauthenticated connection is closed after unauthenticatedMs, even during a request", () => {
  const { table, closed, connect } = createTable();

  connect("a", { active: 1 });

  assertClosedAfter(table, closed, LIMITS.unauthenticatedMs);
});

Deno.test("an authenticated connection that stops reading is closed after stallMs", () => {
  const { table, closed, connect } = createTable();

  table.trust(connect("a", { active: 1, stalledSinceMs: 0 }));

  assertClosedAfter(table, closed, LIMITS.stallMs);
});

Deno.test("an authenticated connection without a further request is closed after idleMs", () => {
  const { table, closed, connect } = createTable();

  table.trust(connect("a", { idleSinceMs: 0 }));

  assertClosedAfter(table, closed, LIMITS.idleMs);
});

Deno.test("an authenticated connection stays open during a request of any length", () => {
  const { table, closed, connect } = createTable();
  table.trust(connect("a", { active: 1 }));

  const longAfterEveryLimitMs = 1000;
  table.closeExpired(longAfterEveryLimitMs);

  assertEquals(closed, []);
});

/** How many costly connections of one address may end unauthenticated before it is throttled. */
const HANDSHAKE_BURST = 200;

/** A table in which address "a" has used up its burst. */
function tableAfterHandshakeFlood(): Fixture {
  const fixture = createTable();
  for (let n = 0; n < HANDSHAKE_BURST; n++) fixture.table.delete(fixture.connect("a", { isCostly: true }));
  return fixture;
}

Deno.test("only the address that repeats TLS handshakes without authenticating is throttled", () => {
  const { table, connect } = tableAfterHandshakeFlood();

  assertEquals(table.admitCostly(connect("a")), false);
  assertEquals(table.admitCostly(connect("b")), true);
});

Deno.test("a throttled address is admitted again a second later", () => {
  const { table, connect } = tableAfterHandshakeFlood();

  // The periodic check of time limits also refills the allowance.
  table.closeExpired(1000);

  assertEquals(table.admitCostly(connect("a")), true);
});

Deno.test("an address that leaves large TLS responses unread is throttled sooner", () => {
  const { table, connect } = createTable();

  // With its unread response, each connection counts as two.
  for (let n = 0; n < HANDSHAKE_BURST / 2; n++) {
    const connection = connect("a", { isCostly: true });
    table.hold(connection, CONNECTION_BYTES);
    table.delete(connection);
  }

  assertEquals(table.admitCostly(connect("a")), false);
});

Deno.test("an address that exceeds the input limit over TLS is throttled after eight connections", () => {
  const { table, connect } = createTable();

  // Each is charged for its input: 2 MiB are about 26 times `CONNECTION_BYTES`, and 8 * 26 exceeds `HANDSHAKE_BURST`.
  for (let n = 0; n < 8; n++) {
    table.countInput(connect("a", { isCostly: true }), HTTP_LISTENER_LIMITS.unauthenticatedInputBytes + 1);
  }

  assertEquals(table.admitCostly(connect("a")), false);
});
