import { assert, assertEquals, assertNotEquals, assertRejects, assertStringIncludes, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { freePorts, HIGHEST_FREE_PORT, isBlockedPort, LOWEST_FREE_PORT } from "./ports.ts";
import type { Random } from "../random.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A port on the Fetch standard's list of bad ports, to which `fetch()` refuses to connect. */
const BLOCKED_PORT = 10_080;

/** A random source that makes `freePorts()` try `port` first, and random ports after it. */
function randomStartingAt(port: number): Random & { wasUsed: boolean } {
  const portCount = HIGHEST_FREE_PORT - LOWEST_FREE_PORT + 1;
  // Adding 0.5 aims at the middle of the port's share of the range, so that rounding cannot miss it.
  const fractionOfPort = (port - LOWEST_FREE_PORT + 0.5) / portCount;
  return {
    wasUsed: false,
    next(): number {
      if (this.wasUsed) return Math.random();
      this.wasUsed = true;
      return fractionOfPort;
    },
  };
}

Deno.test("freePorts() returns distinct ports that can be bound", () => {
  const ports = freePorts(12);

  assertEquals(new Set(ports).size, 12);
  for (const port of ports) Deno.listen({ hostname: "127.0.0.1", port }).close();
});

Deno.test("freePorts() stays in its range, below the ephemeral ports", () => {
  for (const port of freePorts(12)) {
    assert(port >= LOWEST_FREE_PORT && port <= HIGHEST_FREE_PORT, `port ${port}`);
  }
});

Deno.test("freePorts() skips a port that is in use", () => {
  const [usedPort = 0] = freePorts(1);
  using _listener = Deno.listen({ hostname: "127.0.0.1", port: usedPort });
  const random = randomStartingAt(usedPort);

  const [port] = freePorts(1, { random });

  assert(random.wasUsed);
  assertNotEquals(port, usedPort);
});

Deno.test("freePorts() skips a port that fetch blocks", () => {
  const random = randomStartingAt(BLOCKED_PORT);

  const [port] = freePorts(1, { random });

  assert(random.wasUsed);
  assertNotEquals(port, BLOCKED_PORT);
});

Deno.test("freePorts() skips a port that the caller marks as taken", () => {
  const [takenPort = 0] = freePorts(1);
  const random = randomStartingAt(takenPort);

  const [port] = freePorts(1, { random, isTaken: (candidate) => candidate === takenPort });

  assert(random.wasUsed);
  assertNotEquals(port, takenPort);
});

Deno.test("freePorts() gives up if no port is free", async (t) => {
  const error = assertThrows(() => freePorts(1, { isTaken: () => true }), Error);

  assertStringIncludes(error.message, "Could not find 1 free ports");
  await assertWording(t, error.message);
});

Deno.test("isBlockedPort() is true only for ports that fetch blocks", async () => {
  for (let port = 1; port <= HIGHEST_FREE_PORT; port++) {
    if (!isBlockedPort(port)) continue;
    // Deno's message is "Requests to port N are blocked".
    await assertRejects(() => fetch(`http://127.0.0.1:${port}/`), TypeError, `port ${port} are blocked`);
  }
});
