import { assertEquals } from "@std/assert";
import { plainTextLog } from "./log.ts";

Deno.test("plainTextLog() prints the message without the level or the event code", () => {
  const lines: string[] = [];
  const log = plainTextLog((line) => lines.push(line));

  log("info", "event_code", "Started");

  assertEquals(lines, ["Started"]);
});

Deno.test("plainTextLog() appends the fields that are defined", () => {
  const lines: string[] = [];
  const log = plainTextLog((line) => lines.push(line));

  log("warning", "event_code", "Failed", { path: "/wal", hint: undefined, attempts: 0 });

  assertEquals(lines, ["Failed (path: /wal, attempts: 0)"]);
});
