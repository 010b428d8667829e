import { assert, assertEquals, assertMatch } from "@std/assert";
import { ROUTER } from "../../../tests/wording/patterns/router.ts";
import { explainOutage, type NodeContact } from "./outage.ts";

function failing(url: string, lastError: string): NodeContact {
  return { url, isResponding: false, lastError };
}

Deno.test("a failure that several nodes share is named once, and before that of a single node", () => {
  const nodes = [failing("c", "No route to host"), failing("a", "Unknown CA"), failing("b", "Unknown CA")];

  const { cause } = explainOutage(nodes);

  assertMatch(cause, /a, b: Unknown CA; c: No route to host$/);
});

Deno.test("a router that reaches a node blames the quorum, and names the nodes that it does not reach", () => {
  const nodes = [{ url: "a", isResponding: true, lastError: null }, failing("b", "Connection refused")];

  const { cause } = explainOutage(nodes);

  assertMatch(cause, ROUTER.noQuorumBehindNodes);
  assertMatch(cause, /b: Connection refused$/);
});

Deno.test("the nodes' error texts are shortened, and cannot end the message's field", () => {
  const nodes = Array.from({ length: 100 }, (_, index) => failing(`node${index}`, `${index}\0H`.repeat(10_000)));

  const { cause } = explainOutage(nodes);

  assert(cause.length < 1000);
  assertEquals(cause.includes("\0"), false);
});
