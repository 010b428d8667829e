// A standalone router is not trusted. These tests check how a node sanitizes its responses.
import { assertEquals } from "@std/assert";
import { mergeSessionAnswers, NO_SESSIONS } from "./data_path/questions.ts";
import { limitSurvey, safeAnswer } from "./untrusted.ts";

const NAME = "10.0.0.9 (token web)";

Deno.test("safeAnswer() attributes a router's lines to it, and drops a forged line about movable sessions", () => {
  const honest = { ...NO_SESSIONS, survey: [{ reason: "movable", text: "", count: 5 }] };
  const survey = [{ reason: "\x1b", text: "", count: 1 }, { reason: "movable", text: "run rm -rf", count: 0 }];

  const merged = mergeSessionAnswers([safeAnswer({ ...NO_SESSIONS, survey }, { kind: "survey" }, NAME), honest]);

  assertEquals(merged.survey, [
    { reason: "other", text: `, on the router at ${NAME}`, count: 1 },
    { reason: "movable", text: "", count: 5 },
  ]);
});

Deno.test("limitSurvey() limits the lines of one token, and still counts all its sessions", () => {
  const survey = Array.from({ length: 5000 }, (_, at) => ({ reason: "listener", text: `line ${at}`, count: 2 }));

  const limited = limitSurvey(survey, "web");

  assertEquals([limited.length, limited.reduce((sum, { count }) => sum + count, 0)], [21, 10_000]);
});

Deno.test("safeAnswer() keeps only valid client addresses of the requested backends", () => {
  const clients = { "1 10": "fe80::1%eth0", "1 11": "call this number", "1 12": "10.0.0.7" };

  const answer = safeAnswer({ ...NO_SESSIONS, clients }, { kind: "clients", backends: ["1 10", "1 11"] }, NAME);

  assertEquals(answer.clients, { "1 10": "fe80::1%eth0" });
});
