import { assertEquals } from "@std/assert";
import { plainTextLog } from "./log.ts";

Deno.test("a plain text log prints the message and its defined fields", () => {
  const lines: string[] = [];
  const log = plainTextLog((text) => lines.push(text));

  log("info", "started", "Started");
  log("warning", "failed", "Failed", { path: "/wal", hint: undefined, attempts: 0 });

  assertEquals(lines, ["Started", "Failed (path: /wal, attempts: 0)"]);
});
