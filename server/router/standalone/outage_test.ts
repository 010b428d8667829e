/**
 * A standalone router gets its routes from the nodes' API. These tests check how it explains to its clients that no
 * node confirms them.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { explainOutage, type NodeContact } from "./outage.ts";

function failing(url: string, lastError: string): NodeContact {
  return { url, isResponding: false, lastError };
}

Deno.test("explainOutage() groups the nodes by error, the most common first", () => {
  const nodes = [failing("c", "No route to host"), failing("a", "Unknown CA"), failing("b", "Unknown CA")];

  const { cause } = explainOutage(nodes);

  assertMatch(cause, /a, b: Unknown CA; c: No route to host$/);
});

const ONE_OF_TWO_RESPONDS = [{ url: "a", isResponding: true, lastError: null }, failing("b", "Connection refused")];

Deno.test("explainOutage() blames the lack of a quorum if a node responds", () => {
  const { cause } = explainOutage(ONE_OF_TWO_RESPONDS);

  assertMatch(cause, /nodes that this router reaches have no quorum/);
});

Deno.test("explainOutage() lists the unreachable nodes even if another one responds", () => {
  const { cause } = explainOutage(ONE_OF_TWO_RESPONDS);

  assertMatch(cause, /b: Connection refused$/);
});

Deno.test("explainOutage() stays short despite many long, distinct errors", () => {
  const nodes = Array.from({ length: 100 }, (_, index) => failing(`node${index}`, `error ${index}`.repeat(10_000)));

  const { cause } = explainOutage(nodes);

  // It quotes at most three errors, and 200 characters of each.
  assert(cause.length < 1000, `${cause.length} characters`);
});

Deno.test("explainOutage() removes NUL bytes, which would end a field of PostgreSQL's protocol", () => {
  const nodes = [failing("a", "first\0second\0third")];

  const { cause } = explainOutage(nodes);

  assertEquals(cause.includes("\0"), false);
});
