// The connection table decides which HTTP connection is closed when the API is flooded or a time limit expires. A
// "costly" connection is one that has begun a TLS handshake.
import { assertEquals } from "@std/assert";
import { CONNECTION_BYTES, ConnectionTable, HTTP_LISTENER_LIMITS, type HttpConnection } from "./connection_table.ts";

/**
 * A table with eight slots for unauthenticated clients and eight for authenticated ones. `connect()` adds a
 * connection, whose address is the first letter of its name. `closed` lists the names of those that the table has
 * closed.
 */
function createTable(): { table: ConnectionTable; closed: string[]; connect(name: string): HttpConnection } {
  const table = new ConnectionTable({
    ...HTTP_LISTENER_LIMITS,
    maxConnections: 16,
    firstRequestMs: 10,
    stallMs: 30,
    unauthenticatedMs: 50,
    idleMs: 60,
  });
  const closed: string[] = [];
  return { table, closed, connect: (name) => table.add(name.charAt(0), 0, () => closed.push(name)) };
}

// The connections in their order of arrival, and the one that is closed. Upper case means authenticated.
for (
  const [what, names, expected] of [
    ["one address gets at most three quarters of the unauthenticated slots", "a1 a2 a3 a4 a5 a6 a7", "a1"],
    ["the address with the most unauthenticated clients loses its oldest", "b1 a1 a2 a3 c1 d1 e1 f1 g1", "a1"],
    ["a flood evicts no authenticated client", "A1 A2 a1 a2 a3 a4 a5 a6 a7", "a1"],
    [
      "a flood from many addresses spares the new connection of an address that has authenticated",
      "A1 a2 b1 c1 d1 e1 f1 g1 h1 i1",
      "b1",
    ],
    ["the address with the most authenticated connections loses one to a newcomer", "B1 A1 A2 A3 A4 A5 A6 A7 C1", "a1"],
  ] as const
) {
  Deno.test(what, () => {
    const { table, closed, connect } = createTable();
    for (const name of names.split(" ")) {
      const connection = connect(name.toLowerCase());
      if (/^[A-Z]/.test(name)) table.trust(connection);
    }

    assertEquals(closed.join(" "), expected);
    assertEquals(table.stats().connections, names.split(" ").length - 1);
  });
}

Deno.test("unread responses count against the memory of unauthenticated clients until they are released", () => {
  const { table, closed, connect } = createTable();
  const [first, second] = [connect("a1"), connect("b1")];

  table.hold(first, 4 * CONNECTION_BYTES);
  table.hold(first, -4 * CONNECTION_BYTES);
  table.hold(second, 4 * CONNECTION_BYTES);
  assertEquals(closed, []);

  table.hold(first, 3 * CONNECTION_BYTES);
  assertEquals(closed, ["b1"]);
});

Deno.test("each time limit closes only its own kind of connection", () => {
  const { table, closed, connect } = createTable();
  connect("silent");
  connect("unauthenticated").active = 1;

  for (
    const [name, state] of Object.entries({
      stalled: { active: 1, stalledSinceMs: 0 },
      idle: { idleSinceMs: 0 },
      watching: { active: 1 },
    })
  ) {
    table.trust(Object.assign(connect(name), state));
  }
  const closedAt = (nowMs: number): string[] => {
    table.closeExpired(nowMs);
    return closed.splice(0);
  };

  assertEquals(closedAt(10), []);
  assertEquals(closedAt(11), ["silent"]);
  assertEquals(closedAt(31), ["stalled"]);
  assertEquals(closedAt(51), ["unauthenticated"]);
  assertEquals(closedAt(61), ["idle"]);
  assertEquals(closedAt(1000), []);
});

Deno.test("an address that repeats TLS handshakes without authenticating is throttled, and others are not", () => {
  const { table, connect } = createTable();
  for (let count = 0; count < 200; count++) {
    table.delete(Object.assign(connect("a"), { isCostly: true }));
  }
  assertEquals(["a", "b"].map((name) => table.admitCostly(connect(name))), [false, true]);

  // The allowance recovers with time.
  table.closeExpired(1000);
  assertEquals(table.admitCostly(connect("a")), true);
});

Deno.test("an address that leaves large TLS responses unread is throttled sooner", () => {
  const { table, connect } = createTable();
  for (let count = 0; count < 100; count++) {
    const connection = Object.assign(connect("a"), { isCostly: true });
    table.hold(connection, CONNECTION_BYTES);
    table.delete(connection);
  }

  assertEquals(table.admitCostly(connect("a")), false);
});

Deno.test("an address that exceeds the input limit over TLS is throttled after a few connections", () => {
  const { table, connect } = createTable();
  for (let count = 0; count < 8; count++) {
    const connection = Object.assign(connect("a"), { isCostly: true });
    table.countInput(connection, HTTP_LISTENER_LIMITS.unauthenticatedInputBytes + 1);
  }

  assertEquals(table.admitCostly(connect("a")), false);
});
