import { assertEquals, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { containerHbaSettings, newDatabaseSettings, serverArgumentSettings } from "./official_variables.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("newDatabaseSettings() parses each spelling of initdb's arguments", () => {
  const cases = [
    ["", "en_US.utf8", ""],
    ["-k -E UTF8 --auth-host=md5 --no-locale", "C", ""],
    [`--encoding='UTF-8' --locale "C.UTF-8" --wal-segsize 32`, "C.UTF-8", "--wal-segsize=32"],
    ["-ELATIN1", "en_US.utf8", "--encoding=LATIN1"],
  ] as const;
  for (const [text, locale, options] of cases) {
    const settings = newDatabaseSettings({ POSTGRES_PASSWORD: "x", POSTGRES_INITDB_ARGS: text });
    assertEquals(Object.values(settings), [locale, options, ""]);
  }
});

Deno.test("serverArgumentSettings() accepts server parameters and rejects other options", async (t) => {
  assertEquals(serverArgumentSettings(["-c", "cron.a=b=c", "--work-mem=1MB", "-cjit=off"]), {
    "postgresql.parameters.cron.a": "b=c",
    "postgresql.parameters.work_mem": "1MB",
    "postgresql.parameters.jit": "off",
  });
  await assertWording(t, assertThrows(() => serverArgumentSettings(["-N", "5"]), Error).message);
});

Deno.test("containerHbaSettings() keeps an adopted database's pg_hba.conf rules, and adds none", () => {
  const file = "# mine\n\nhost app app \\\n10.1.0.0/16 md5\n";
  assertEquals(Object.values(containerHbaSettings({}, file)), ["host app app 10.1.0.0/16 md5"]);
});
