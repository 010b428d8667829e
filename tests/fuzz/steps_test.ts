/**
 * Quick checks of how much work the router does on a client's text. `countSteps()` measures the work of a function,
 * including the backtracking of its regular expressions. `send()` passes one protocol message to the router's parser.
 *
 * @module
 */
import { assertEquals, assertGreater } from "@std/assert";
import { send, testReaders } from "./linear_time.ts";
import { countSteps } from "./steps.ts";

/** Message types of PostgreSQL's protocol. */
const QUERY = "Q";
const PARSE = "P";
/** A statement that the router would scan after the login, because it changes the session's state. */
const SET_STATEMENT = "set app.tenant = off\0";

// This registers a test for each parser of client input, which checks that its work is linear in the input's length.
// linear_time_test.ts runs the same tests with many more inputs.
const RANDOM_INPUTS_PER_PARSER = 150;
testReaders(RANDOM_INPUTS_PER_PARSER);

Deno.test("the router does not scan a Query message before the login has succeeded", () => {
  const steps = countSteps(() => send(QUERY, SET_STATEMENT, { isLoggedIn: false }));

  assertEquals(steps, 0);
});

Deno.test("the router does not scan a Parse message before the login has succeeded", () => {
  const steps = countSteps(() => send(PARSE, SET_STATEMENT, { isLoggedIn: false }));

  assertEquals(steps, 0);
});

Deno.test("countSteps() detects a regular expression that backtracks", () => {
  const quadraticPattern = /\s*=\s*x/;

  const shortSteps = countSteps(() => quadraticPattern.test(" ".repeat(100)));
  const longSteps = countSteps(() => quadraticPattern.test(" ".repeat(400)));

  // Four times the input takes four times the steps if the work is linear, and 16 times if it is quadratic.
  assertGreater(longSteps, 10 * shortSteps);
});
