import { assertEquals } from "@std/assert";
import {
  addConnection,
  closeExpiredConnections,
  type ConnectionTable,
  createConnectionTable,
  noteRequestFinished,
  noteRequestStarted,
} from "./connection_table.ts";
import { HTTP_LISTENER_LIMITS } from "./listener_limits.ts";

const LIMITS = {
  ...HTTP_LISTENER_LIMITS,
  maxConnections: 2,
  firstRequestMs: 10,
  idleMs: 60,
  stallMs: 30,
};

/** Takes a connection in under a name; `gone` gets the names of those that were cut. */
function enter(
  table: ConnectionTable,
  gone: string[],
  name: string,
  atMs: number,
  host = "10.0.0.1",
): ReturnType<typeof addConnection> {
  return addConnection(table, atMs, () => gone.push(name), host);
}

type Happening = "ask" | "answer" | "stall" | "move";

/** When what happens to one connection, and when a sweep cuts it. */
const CASES: [
  what: string,
  happens: readonly (readonly [atMs: number, what: Happening])[],
  lastMs: number,
  reason: string,
][] = [
  ["never asks", [], 10, "no_request"],
  ["has asked and is answered", [[5, "ask"], [8, "answer"]], 68, "idle"],
  [
    "asks again before it is idle for long",
    [[5, "ask"], [8, "answer"], [60, "ask"], [61, "answer"]],
    121,
    "idle",
  ],
  [
    "has one request answered and one under way, until that is too",
    [[5, "ask"], [6, "ask"], [7, "answer"], [500, "answer"]],
    560,
    "idle",
  ],
  ["asks and takes nothing", [[5, "ask"], [9, "stall"]], 39, "stalled"],
  [
    "takes nothing, then something, then nothing",
    [[5, "ask"], [9, "stall"], [35, "move"], [100, "stall"]],
    130,
    "stalled",
  ],
];

for (const [what, happens, lastMs, reason] of CASES) {
  Deno.test(`a connection that ${what} is cut after ${lastMs} ms, not before`, () => {
    const table = createConnectionTable(LIMITS);
    const gone: string[] = [];
    const connection = enter(table, gone, "it", 0);
    if (!connection) throw new Error("There was a place");
    let at = 0;
    for (let nowMs = 0; nowMs <= lastMs; nowMs++) {
      for (; happens[at]?.[0] === nowMs; at++) {
        const what = happens[at]?.[1];
        if (what === "ask") noteRequestStarted(connection);
        else if (what === "answer") noteRequestFinished(connection, nowMs);
        else connection.stalledSinceMs = what === "stall" ? nowMs : null;
      }
      closeExpiredConnections(table, nowMs);
    }
    assertEquals(gone, []);
    closeExpiredConnections(table, lastMs + 1);
    assertEquals(gone, ["it"]);
    const cut = Object.entries(table.cuts).filter(([, count]) => count > 0);
    assertEquals(cut, [[reason, 1]]);
  });
}

Deno.test("a connection with a request under way is never cut for its time", () => {
  const table = createConnectionTable(LIMITS);
  const gone: string[] = [];
  const connection = enter(table, gone, "watcher", 0);
  if (!connection) throw new Error("There was a place");
  noteRequestStarted(connection);
  closeExpiredConnections(table, 1e9);
  assertEquals(gone, []);
});

Deno.test("when all places are taken, whoever has asked nothing goes first, then the idlest, then nobody", () => {
  const table = createConnectionTable(LIMITS);
  const gone: string[] = [];
  const busy = enter(table, gone, "busy", 0);
  enter(table, gone, "silent", 1);
  if (!busy) throw new Error("There was a place");
  noteRequestStarted(busy);

  const idle = enter(table, gone, "idle", 2);
  assertEquals(gone, ["silent"]);
  if (!idle) throw new Error("There was a place");
  noteRequestStarted(idle);
  noteRequestFinished(idle, 3);

  const last = enter(table, gone, "last", 4);
  assertEquals(gone, ["silent", "idle"]);
  if (!last) throw new Error("There was a place");
  noteRequestStarted(last);

  assertEquals(enter(table, gone, "late", 5), null);
  assertEquals(gone, ["silent", "idle", "late"]);
  assertEquals(
    [table.connections.size, table.cuts.displaced, table.cuts.full],
    [
      2,
      2,
      1,
    ],
  );
});

Deno.test("an address that keeps all places busy loses one to another address, and can't take it back", () => {
  const table = createConnectionTable({ ...LIMITS, maxConnections: 4 });
  const gone: string[] = [];
  for (const name of ["a", "b", "c", "d"]) {
    const connection = enter(table, gone, name, 0, "10.9.9.9");
    if (connection) noteRequestStarted(connection);
  }
  enter(table, gone, "balancer", 1);
  assertEquals(gone, ["d"]);
  enter(table, gone, "e", 2, "10.9.9.9");
  assertEquals(gone, ["d", "e"]);
});
