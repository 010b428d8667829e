import { assert, assertEquals, assertMatch } from "@std/assert";
import { ROUTER } from "../../../tests/wording/patterns/router.ts";
import { explainOutage, type NodeContact } from "./outage.ts";

function failing(url: string, lastError: string): NodeContact {
  return { url, isResponding: false, lastError };
}

Deno.test("explainOutage() groups the nodes by error, the most common first", () => {
  const nodes = [failing("c", "No route to host"), failing("a", "Unknown CA"), failing("b", "Unknown CA")];

  const { cause } = explainOutage(nodes);

  assertMatch(cause, /a, b: Unknown CA; c: No route to host$/);
});

Deno.test("explainOutage() blames the quorum if a node responds, and lists the unreachable nodes", () => {
  const nodes = [{ url: "a", isResponding: true, lastError: null }, failing("b", "Connection refused")];

  const { cause } = explainOutage(nodes);

  assertMatch(cause, ROUTER.noQuorumBehindNodes);
  assertMatch(cause, /b: Connection refused$/);
});

Deno.test("explainOutage() truncates errors and removes NUL bytes, which would end a protocol field", () => {
  const nodes = Array.from({ length: 100 }, (_, index) => failing(`node${index}`, `${index}\0H`.repeat(10_000)));

  const { cause } = explainOutage(nodes);

  assert(cause.length < 1000);
  assertEquals(cause.includes("\0"), false);
});
