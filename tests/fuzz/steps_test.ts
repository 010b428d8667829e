import { assert, assertEquals } from "@std/assert";
import { send, testReaders } from "./linear_time.ts";
import { countSteps } from "./steps.ts";

testReaders(150);

Deno.test("no SQL is read before the login has succeeded", () => {
  for (const type of ["Q", "P"]) {
    assertEquals(countSteps(() => send(type, "set app.tenant = off\0", { isLoggedIn: false })), 0);
  }
});

Deno.test("the count shows a pattern that backtracks", () => {
  const [short = 0, long = 0] = [100, 400].map((size) => countSteps(() => /\s*=\s*x/.test(" ".repeat(size))));
  assert(long > 10 * short);
});
