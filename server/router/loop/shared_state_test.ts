import { assertEquals } from "@std/assert";
import type { HostPort } from "../../../base/mod.ts";
import { openSharedState } from "./shared_state.ts";

const FROM: HostPort = { host: "10.0.0.9", port: 4321 };

Deno.test("assignClient() finds the loop with the fewest clients, and the first of those", () => {
  const shared = openSharedState();
  for (const wakeFd of [11, 12, 13]) shared.addLoop(wakeFd);
  const found = Array.from({ length: 7 }, () => shared.assignClient());
  assertEquals(found, [0, 1, 2, 0, 1, 2, 0]);
  shared.releaseClient(1);
  shared.releaseClient(1);
  assertEquals([
    shared.assignClient(),
    shared.assignClient(),
    shared.assignClient(),
  ], [1, 1, 1]);
  assertEquals(shared.clients(), [3, 3, 2]);
});

Deno.test("a loop that has joined is found by its number, also by another thread", () => {
  const shared = openSharedState();
  shared.addLoop(11);
  const other = openSharedState(shared.memory);
  other.addLoop(12);
  assertEquals(shared.loops(), 2);
  assertEquals([shared.wakeFd(0), shared.wakeFd(1)], [11, 12]);
});

Deno.test("claimSession() gives no more than there are, and again what was given back", () => {
  const shared = openSharedState();
  const other = openSharedState(shared.memory);
  assertEquals(
    [
      shared.claimSession(2),
      other.claimSession(2),
      shared.claimSession(2),
      other.claimSession(2),
    ],
    [true, true, false, false],
  );
  other.releaseSession();
  assertEquals([shared.claimSession(2), shared.claimSession(2)], [true, false]);
});

Deno.test("take() returns clients in the order in which they were handed over, as they are", () => {
  const shared = openSharedState();
  const other = openSharedState(shared.memory);
  const clients = [
    { fd: 5, door: "read_write", from: FROM },
    {
      fd: 2 ** 31 - 1,
      door: "read_only",
      from: { host: "2001:db8:0:0:0:0:0:1", port: 65_535 },
    },
  ] as const;
  for (const client of clients) shared.hand(1, client);
  assertEquals(other.take(0), null);
  assertEquals([other.take(1), other.take(1), other.take(1)], [
    ...clients,
    null,
  ]);
});

Deno.test("assignClient() passes over a loop that has not taken what was handed to it, round after round", () => {
  const shared = openSharedState();
  for (const wakeFd of [11, 12]) shared.addLoop(wakeFd);
  const client = { door: "read_write", from: FROM } as const;
  for (let round = 0; round < 5; round++) {
    let handed = 0;
    // Loop 0 gets far more, and still loop 1 is full at last.
    while (handed < 1000) {
      const loop = shared.assignClient();
      if (loop === 0) {
        if (shared.clients()[0] === shared.clients()[1]) continue;
        if ((shared.clients()[0] ?? 0) > (shared.clients()[1] ?? 0) + 1) break;
      } else shared.hand(1, { fd: handed++, ...client });
    }
    assertEquals(handed, 64);
    for (let at = 0; at < handed; at++) assertEquals(shared.take(1)?.fd, at);
    assertEquals(shared.take(1), null);
    while ((shared.clients()[0] ?? 0) > 0) shared.releaseClient(0);
    while ((shared.clients()[1] ?? 0) > 0) shared.releaseClient(1);
  }
});

Deno.test("nextRoundRobin() goes round among all loops", () => {
  const shared = openSharedState();
  const other = openSharedState(shared.memory);
  assertEquals(
    [
      shared.nextRoundRobin(3),
      other.nextRoundRobin(3),
      shared.nextRoundRobin(3),
      other.nextRoundRobin(3),
    ],
    [0, 1, 2, 0],
  );
});
