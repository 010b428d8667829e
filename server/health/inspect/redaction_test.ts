import { assertEquals } from "@std/assert";
import { redactConfig, redactDeeply, redactServerLog } from "./redaction.ts";

Deno.test("redactServerLog() keeps a line up to its first statement or value", () => {
  for (
    const [kept, hidden] of [
      ['12:00 [7] LOG:  listening on "::1"', ""],
      ["[7] STATEMENT:  ", "select 'LOG:  x'"],
      ["", "\tLOG:  the second line of a statement"],
      ["", "curl: x"],
      ["DETAIL:  ", "Key (mail)=(x) already exists."],
      ["ERROR:  syntax error at or near ", '"x"'],
      ["LOG:  duration: 1 ms  statement: ", "select 1"],
      ["LOG:  execute <unnamed>: ", "select 1"],
      ['LOG:  parameter "a" changed to ', '"x"'],
      ["LOG:  ", "AUDIT: SESSION,1,1,DDL,ALTER ROLE,,,alter role a password 'x'"],
      ["LOG:  ", "the card number is 4111"],
      ["LOG:  redo starts at 0/3000028", ""],
      ['FATAL:  invalid value for parameter "a": ', '"x"'],
    ] as const
  ) {
    assertEquals(redactServerLog([kept + hidden]), [kept + (hidden && "[redacted]")]);
  }
});

Deno.test("a secret that redactConfig() hides is also redacted from log messages", () => {
  const command = 'push -k "hunter2"';
  const rule = "host all all all radius radiussecrets=hunter2";
  const { shown, secrets } = redactConfig({
    parameters: { work_mem: "4MB", archive_command: command, "a.b": "hunt" },
    hba: [{ name: "r", rule }],
  });
  const log = [rule, command, JSON.stringify(command), "password=hunter3"];

  assertEquals(JSON.stringify(redactDeeply({ shown, log }, secrets)).match(/hunt/), null);
  assertEquals(shown.parameters.work_mem, "4MB");
  assertEquals(shown.hba[0]?.rule, "host all all all radius [redacted]");
});
