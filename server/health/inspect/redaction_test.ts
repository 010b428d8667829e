// Logs and the configuration are redacted before they are shared, since they may hold secrets and users' data.

import { assertEquals, assertNotMatch } from "@std/assert";
import { redactConfig, redactDeeply, redactServerLog } from "./redaction.ts";

Deno.test("redactServerLog() keeps a known message without user data", () => {
  assertEquals(redactServerLog(['12:00 [7] LOG:  listening on "::1"']), ['12:00 [7] LOG:  listening on "::1"']);
  assertEquals(redactServerLog(["LOG:  redo starts at 0/3000028"]), ["LOG:  redo starts at 0/3000028"]);
});

Deno.test("redactServerLog() hides a statement", () => {
  assertEquals(redactServerLog(["[7] STATEMENT:  select 'LOG:  x'"]), ["[7] STATEMENT:  [redacted]"]);
  assertEquals(
    redactServerLog(["LOG:  duration: 1 ms  statement: select 1"]),
    ["LOG:  duration: 1 ms  statement: [redacted]"],
  );
  assertEquals(redactServerLog(["LOG:  execute <unnamed>: select 1"]), ["LOG:  execute <unnamed>: [redacted]"]);
});

Deno.test("redactServerLog() hides a value", () => {
  assertEquals(redactServerLog(["DETAIL:  Key (mail)=(x) already exists."]), ["DETAIL:  [redacted]"]);
  assertEquals(
    redactServerLog(['ERROR:  syntax error at or near "x"']),
    ["ERROR:  syntax error at or near [redacted]"],
  );
  assertEquals(
    redactServerLog(['LOG:  parameter "a" changed to "x"']),
    ['LOG:  parameter "a" changed to [redacted]'],
  );
  assertEquals(
    redactServerLog(['FATAL:  invalid value for parameter "a": "x"']),
    ['FATAL:  invalid value for parameter "a": [redacted]'],
  );
});

Deno.test("redactServerLog() hides a message that it does not know", () => {
  assertEquals(
    redactServerLog(["LOG:  AUDIT: SESSION,1,1,DDL,ALTER ROLE,,,alter role a password 'x'"]),
    ["LOG:  [redacted]"],
  );
  assertEquals(redactServerLog(["LOG:  the card number is 4111"]), ["LOG:  [redacted]"]);
});

Deno.test("redactServerLog() hides all of a line that does not begin a message", () => {
  assertEquals(redactServerLog(["\tLOG:  the second line of a statement"]), ["[redacted]"]);
  assertEquals(redactServerLog(["curl: x"]), ["[redacted]"]);
});

// Every secret below contains "hunt".
const COMMAND = 'push -k "hunter2"';
const RULE = "host all all all radius radiussecrets=hunter2";
const CONFIG = {
  parameters: { work_mem: "4MB", archive_command: COMMAND, "a.b": "hunt" },
  hba: [{ name: "r", rule: RULE }],
};

Deno.test("redactConfig() keeps a harmless parameter", () => {
  const { shown } = redactConfig(CONFIG);

  assertEquals(shown.parameters.work_mem, "4MB");
});

Deno.test("redactConfig() hides the options of a pg_hba rule", () => {
  const { shown } = redactConfig(CONFIG);

  assertEquals(shown.hba[0]?.rule, "host all all all radius [redacted]");
});

Deno.test("redactDeeply() hides passwords and the configuration's secrets wherever they appear", () => {
  const { shown, secrets } = redactConfig(CONFIG);
  const log = [RULE, COMMAND, JSON.stringify(COMMAND), "password=hunter3"];

  const redacted = redactDeeply({ shown, log }, secrets);

  assertNotMatch(JSON.stringify(redacted), /hunt/);
});
