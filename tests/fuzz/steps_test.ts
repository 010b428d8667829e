import { assert, assertEquals } from "@std/assert";
import { send, testReaders } from "./linear_time.ts";
import { countSteps } from "./steps.ts";

// Registers one linear-time test for each parser, with few inputs. linear_time_test.ts runs many more.
testReaders(150);

Deno.test("the router scans no SQL before the login has succeeded", () => {
  // The message types Query and Parse.
  for (const type of ["Q", "P"]) {
    assertEquals(countSteps(() => send(type, "set app.tenant = off\0", { isLoggedIn: false })), 0);
  }
});

Deno.test("countSteps() detects a regular expression that backtracks", () => {
  const [short = 0, long = 0] = [100, 400].map((size) => countSteps(() => /\s*=\s*x/.test(" ".repeat(size))));

  // Four times the input would take four times the steps if the work were linear.
  assert(long > 10 * short);
});
