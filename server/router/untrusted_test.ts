import { assertEquals } from "@std/assert";
import { mergeSessionAnswers, NO_SESSIONS } from "./data_path/questions.ts";
import { limitSurvey, safeAnswer } from "./untrusted.ts";

const NAME = "10.0.0.9 (token web)";

Deno.test("a router's lines in a dry run carry its name, and cannot displace the count of movable sessions", () => {
  const honest = { ...NO_SESSIONS, survey: [{ reason: "movable", text: "", count: 5 }] };
  const survey = [{ reason: "\x1b", text: "", count: 1 }, { reason: "movable", text: "run rm -rf", count: 0 }];

  const merged = mergeSessionAnswers([safeAnswer({ ...NO_SESSIONS, survey }, { kind: "survey" }, NAME), honest]);

  assertEquals(merged.survey, [
    { reason: "other", text: `, on the router at ${NAME}`, count: 1 },
    { reason: "movable", text: "", count: 5 },
  ]);
});

Deno.test("one token's lines in a dry run are limited, and all its sessions are still counted", () => {
  const survey = Array.from({ length: 5000 }, (_, at) => ({ reason: "listener", text: `line ${at}`, count: 2 }));

  const limited = limitSurvey(survey, "web");

  assertEquals([limited.length, limited.reduce((sum, { count }) => sum + count, 0)], [21, 10_000]);
});

Deno.test("a router can give only addresses, and only for the backends in question", () => {
  const clients = { "1 10": "fe80::1%eth0", "1 11": "call this number", "1 12": "10.0.0.7" };

  const answer = safeAnswer({ ...NO_SESSIONS, clients }, { kind: "clients", backends: ["1 10", "1 11"] }, NAME);

  assertEquals(answer.clients, { "1 10": "fe80::1%eth0" });
});
