import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "../platform/http/problem.ts";
import { modeAfterPatch, unmetRestartCondition } from "./patroni_changes.ts";
import { parseScheduledTime } from "./patroni_format.ts";

Deno.test("modeAfterPatch() weakens the mode only if the body says so", () => {
  const cases = [
    ["strict", {}, "strict"],
    ["strict", { synchronous_mode: true }, "strict"],
    ["strict", { synchronous_mode_strict: null }, "quorum"],
    ["strict", { synchronous_mode: "off" }, "off"],
    ["quorum", { synchronous_mode_strict: true }, "strict"],
    ["off", { synchronous_mode_strict: false }, "off"],
    ["off", { synchronous_mode: "on" }, "quorum"],
  ] as const;
  for (const [before, body, after] of cases) {
    assertEquals(modeAfterPatch(before, body), after, JSON.stringify(body));
  }
  assertThrows(() => modeAfterPatch("off", { synchronous_mode_strict: true }), Problem);
});

Deno.test("parseScheduledTime() takes only a real time with a zone in the future", () => {
  const nowMs = Date.UTC(2030, 0);
  for (const time of ["T10:00Z", " 12:00:00+02", "T08:30:00.000000-0130"]) {
    assertEquals(parseScheduledTime(`2030-02-01${time}`, nowMs), Date.UTC(2030, 1, 1, 10));
  }
  const statuses = {
    "2030-02-01T10:00": 400,
    "2029-02-01T10:00Z": 422,
    "2030-02-30T10:00Z": 422,
    "2030-13-01T10:00Z": 422,
    "tonight": 422,
    "": 422,
  };
  for (const [text, status] of Object.entries(statuses)) {
    assertEquals(assertThrows(() => parseScheduledTime(text, nowMs), Problem).status, status, text);
  }
});

Deno.test("unmetRestartCondition() names the condition that spares a server", () => {
  const server = { role: "primary", isPending: false, version: "17.9" };
  const cases = [
    [{ role: "master", postgres_version: "17.10" }, null],
    [{ role: "replica" }, "role"],
    [{ restart_pending: true }, "restart_pending"],
    [{ postgres_version: "17.9" }, "postgres_version"],
    [{ postgres_version: "9.6.24" }, "postgres_version"],
  ] as const;
  for (const [body, unmet] of cases) {
    assertEquals(unmetRestartCondition(body, server), unmet);
  }
});
