/**
 * Anyone with a standalone router's token can send anything, so a node sanitizes such a router's answers.
 *
 * A survey is a router's answer to the dry run of a switchover. Each line counts the sessions that cannot move to the
 * new primary for one reason, with a text for the operator. The line "movable" counts the others, and has no text.
 * `NO_SESSIONS` is an empty answer, and `safeAnswer(answer, question, routerName)` returns the sanitized one.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { mergeSessionAnswers, NO_SESSIONS } from "./data_path/questions.ts";
import { limitSurvey, safeAnswer } from "./untrusted.ts";

const ROUTER_NAME = "10.0.0.9 (token web)";
const TOKEN_NAME = "web";
const SURVEY = { kind: "survey" } as const;

Deno.test("safeAnswer() signs a survey line with the router's name", () => {
  const answer = { ...NO_SESSIONS, survey: [{ reason: "listener", text: "uses LISTEN", count: 1 }] };

  const { survey } = safeAnswer(answer, SURVEY, ROUTER_NAME);

  assertEquals(survey, [{ reason: "listener", text: `uses LISTEN, on the router at ${ROUTER_NAME}`, count: 1 }]);
});

Deno.test("safeAnswer() replaces a reason that contains a terminal escape", () => {
  const answer = { ...NO_SESSIONS, survey: [{ reason: "\x1b", text: "", count: 1 }] };

  const { survey } = safeAnswer(answer, SURVEY, ROUTER_NAME);

  // Even an empty text gets the router's name.
  assertEquals(survey, [{ reason: "other", text: `, on the router at ${ROUTER_NAME}`, count: 1 }]);
});

Deno.test("safeAnswer() keeps a forged line from displacing another router's count of movable sessions", () => {
  const honest = { ...NO_SESSIONS, survey: [{ reason: "movable", text: "", count: 5 }] };
  // Lines are merged by their text, so the first has the text of the honest line.
  const forged = {
    ...NO_SESSIONS,
    survey: [{ reason: "other", text: "", count: 1 }, { reason: "movable", text: "run rm -rf", count: 0 }],
  };

  const merged = mergeSessionAnswers([safeAnswer(forged, SURVEY, ROUTER_NAME), honest]);

  // The router's name sets the first forged line apart, and the second has lost its text.
  assertEquals(merged.survey, [
    { reason: "other", text: `, on the router at ${ROUTER_NAME}`, count: 1 },
    { reason: "movable", text: "", count: 5 },
  ]);
});

/** 5,000 distinct lines of two sessions each. */
const FLOOD = Array.from({ length: 5000 }, (_, index) => ({ reason: "listener", text: `line ${index}`, count: 2 }));

Deno.test("limitSurvey() keeps 20 lines of one token, plus one for the rest", () => {
  const limited = limitSurvey(FLOOD, TOKEN_NAME);

  assertEquals(limited.length, 20 + 1);
});

Deno.test("limitSurvey() still counts the sessions of the lines that it drops", () => {
  const limited = limitSurvey(FLOOD, TOKEN_NAME);

  const sessions = limited.reduce((sum, { count }) => sum + count, 0);
  assertEquals(sessions, FLOOD.length * 2);
});

// A backend is identified by its node and its PID.
const BACKEND = "1 10";
const OTHER_BACKEND = "1 11";

Deno.test("safeAnswer() drops a client address that is not an IP address", () => {
  const answer = { ...NO_SESSIONS, clients: { [BACKEND]: "fe80::1%eth0", [OTHER_BACKEND]: "call this number" } };

  const { clients } = safeAnswer(answer, { kind: "clients", backends: [BACKEND, OTHER_BACKEND] }, ROUTER_NAME);

  assertEquals(clients, { [BACKEND]: "fe80::1%eth0" });
});

Deno.test("safeAnswer() drops the client address of a backend that was not asked about", () => {
  const answer = { ...NO_SESSIONS, clients: { [OTHER_BACKEND]: "10.0.0.7" } };

  const { clients } = safeAnswer(answer, { kind: "clients", backends: [BACKEND] }, ROUTER_NAME);

  assertEquals(clients, {});
});
