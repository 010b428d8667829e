import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { freePorts, HIGHEST_FREE_PORT, isBlockedPort, LOWEST_FREE_PORT } from "./ports.ts";
import type { Random } from "../random.ts";

const assertWording = wordingOf(import.meta.url);

/** A random source that makes `freePorts()` try `ports` first. `left` holds the draws not yet used. */
function randomYielding(...ports: number[]): Random & { readonly left: number[] } {
  const span = HIGHEST_FREE_PORT - LOWEST_FREE_PORT + 1;
  const left = ports.map((port) => (port - LOWEST_FREE_PORT + 0.5) / span);
  return { left, next: () => left.shift() ?? Math.random() };
}

Deno.test("freePorts() finds ports that can be bound together, below the ephemeral ones", () => {
  const ports = freePorts(12);

  assertEquals(new Set(ports).size, 12);
  assert(ports.every((port) => port >= LOWEST_FREE_PORT && port <= HIGHEST_FREE_PORT));
  for (const port of ports) {
    Deno.listen({ hostname: "127.0.0.1", port }).close();
  }
});

Deno.test("freePorts() skips a port that is in use", () => {
  const [taken = 0] = freePorts(1);
  using _listener = Deno.listen({ hostname: "127.0.0.1", port: taken });
  const random = randomYielding(taken);

  const [port] = freePorts(1, { random });

  assertEquals(random.left, []);
  assert(port !== taken);
});

Deno.test("freePorts() skips a port that fetch blocks, and one that the caller marks as taken", () => {
  const [taken = 0] = freePorts(1);
  // 10080 is on the Fetch standard's list of bad ports.
  const random = randomYielding(10_080, taken);

  const [port] = freePorts(1, { random, isTaken: (port) => port === taken });

  assertEquals(random.left, []);
  assert(port !== 10_080 && port !== taken);
});

Deno.test("freePorts() gives up if no port is free", async (t) => {
  await assertWording(t, assertThrows(() => freePorts(1, { isTaken: () => true }), Error).message);
});

Deno.test("isBlockedPort() recognizes the ports that fetch blocks", async () => {
  // Each is refused before anything is sent; a port that is allowed would be connected to.
  for (let port = 1; port <= HIGHEST_FREE_PORT; port++) {
    if (!isBlockedPort(port)) continue;
    await assertRejects(() => fetch(`http://127.0.0.1:${port}/`), TypeError, `port ${port} are blocked`);
  }
});
