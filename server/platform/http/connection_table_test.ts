import { assertEquals } from "@std/assert";
import { CONNECTION_BYTES, ConnectionTable, HTTP_LISTENER_LIMITS, type HttpConnection } from "./connection_table.ts";

/** A table with eight places for unauthenticated clients and eight for others. A name's letter is its address. */
function createTable(): { table: ConnectionTable; gone: string[]; enter(name: string): HttpConnection } {
  const table = new ConnectionTable({
    ...HTTP_LISTENER_LIMITS,
    maxConnections: 16,
    firstRequestMs: 10,
    stallMs: 30,
    unauthenticatedMs: 50,
    idleMs: 60,
  });
  const gone: string[] = [];
  return { table, gone, enter: (name) => table.add(name.charAt(0), 0, () => gone.push(name)) };
}

for (
  const [what, names, expected] of [
    ["one address gets three quarters of the unauthenticated places", "a1 a2 a3 a4 a5 a6 a7", "a1"],
    ["the address with the most unauthenticated clients loses its oldest", "b1 a1 a2 a3 c1 d1 e1 f1 g1", "a1"],
    ["a flood displaces no client with a token", "A1 A2 a1 a2 a3 a4 a5 a6 a7", "a1"],
    ["many small addresses do not displace a member's new connection", "A1 a2 b1 c1 d1 e1 f1 g1 h1 i1", "b1"],
    ["the address with the most tokens' connections loses one to another", "B1 A1 A2 A3 A4 A5 A6 A7 C1", "a1"],
  ] as const
) {
  Deno.test(what, () => {
    const { table, gone, enter } = createTable();
    for (const name of names.split(" ")) {
      const connection = enter(name.toLowerCase());
      if (/^[A-Z]/.test(name)) table.trust(connection);
    }
    assertEquals(gone.join(" "), expected);
    assertEquals(table.stats().connections, names.split(" ").length - 1);
  });
}

Deno.test("unread responses count against the memory of unauthenticated clients until they are released", () => {
  const { table, gone, enter } = createTable();
  const [first, second] = [enter("a1"), enter("b1")];
  table.hold(first, 4 * CONNECTION_BYTES);
  table.hold(first, -4 * CONNECTION_BYTES);
  table.hold(second, 4 * CONNECTION_BYTES);
  assertEquals(gone, []);
  table.hold(first, 3 * CONNECTION_BYTES);
  assertEquals(gone, ["b1"]);
});

Deno.test("each time limit ends only its kind of connection", () => {
  const { table, gone, enter } = createTable();
  enter("silent");
  enter("unauthenticated").active = 1;
  for (
    const [name, state] of Object.entries({
      stalled: { active: 1, stalledSinceMs: 0 },
      idle: { idleSinceMs: 0 },
      watching: { active: 1 },
    })
  ) {
    table.trust(Object.assign(enter(name), state));
  }
  const goneAt = (nowMs: number): string[] => (table.closeExpired(nowMs), gone.splice(0));
  assertEquals([10, 11, 31, 51, 61, 1000].map(goneAt), [
    [],
    ["silent"],
    ["stalled"],
    ["unauthenticated"],
    ["idle"],
    [],
  ]);
});

Deno.test("an address that begins TLS again and again without a credential must wait, and others need not", () => {
  const { table, enter } = createTable();
  for (let count = 0; count < 200; count++) {
    table.delete(Object.assign(enter("a"), { isCostly: true }));
  }
  assertEquals(["a", "b"].map((name) => table.admitCostly(enter(name))), [false, true]);
  table.closeExpired(1000);
  assertEquals(table.admitCostly(enter("a")), true);
});

Deno.test("an address that leaves large responses unread over TLS must wait sooner", () => {
  const { table, enter } = createTable();
  for (let count = 0; count < 100; count++) {
    const connection = Object.assign(enter("a"), { isCostly: true });
    table.hold(connection, CONNECTION_BYTES);
    table.delete(connection);
  }
  assertEquals(table.admitCostly(enter("a")), false);
});

Deno.test("an address whose TLS input has exceeded the limit must wait after a few connections", () => {
  const { table, enter } = createTable();
  for (let count = 0; count < 8; count++) {
    const connection = Object.assign(enter("a"), { isCostly: true });
    table.countInput(connection, HTTP_LISTENER_LIMITS.unauthenticatedInputBytes + 1);
  }
  assertEquals(table.admitCostly(enter("a")), false);
});
