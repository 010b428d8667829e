import { assertEquals } from "@std/assert";
import { databaseFactsOf, unloggedObstacle } from "./database_facts.ts";

Deno.test("pgraft's own unlogged table ends no session, not even a superuser's", () => {
  for (const [name, ends] of [["pgraft._operation", false], ["public._operation", true]] as const) {
    const facts = databaseFactsOf([["database", "5", "170010", ""], ["unlogged", name, "77", "8192 r t"]]);
    for (const filled of [null, ["5/77"]]) assertEquals(unloggedObstacle(facts, filled) !== null, ends, name);
  }
});
