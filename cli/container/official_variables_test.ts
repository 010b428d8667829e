// pgraft's image accepts the variables and arguments of the official PostgreSQL image, and translates them to settings.

import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { containerHbaSettings, newDatabaseSettings, serverArgumentSettings } from "./official_variables.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const DEFAULT_SETTINGS = {
  "postgresql.initdb_locale": "en_US.utf8",
  "postgresql.initdb_options": "",
  "postgresql.first_database": "",
};

/** The environment of a new container with these arguments for initdb. The image requires a password. */
function envWithInitdbArgs(args: string): Record<string, string> {
  return { POSTGRES_PASSWORD: "x", POSTGRES_INITDB_ARGS: args };
}

Deno.test("newDatabaseSettings() uses the official image's defaults without initdb arguments", () => {
  const env = envWithInitdbArgs("");

  assertEquals(newDatabaseSettings(env), DEFAULT_SETTINGS);
});

Deno.test("newDatabaseSettings() drops the initdb arguments that pgraft sets itself", () => {
  const env = envWithInitdbArgs("-k -E UTF8 --auth-host=md5");

  assertEquals(newDatabaseSettings(env), DEFAULT_SETTINGS);
});

Deno.test("newDatabaseSettings() takes --no-locale for the C locale", () => {
  const env = envWithInitdbArgs("--no-locale");

  assertEquals(newDatabaseSettings(env), { ...DEFAULT_SETTINGS, "postgresql.initdb_locale": "C" });
});

Deno.test("newDatabaseSettings() parses values that are quoted or follow a space", () => {
  const env = envWithInitdbArgs(`--encoding='UTF-8' --locale "C.UTF-8" --wal-segsize 32`);

  assertEquals(newDatabaseSettings(env), {
    ...DEFAULT_SETTINGS,
    "postgresql.initdb_locale": "C.UTF-8",
    "postgresql.initdb_options": "--wal-segsize=32",
  });
});

Deno.test("newDatabaseSettings() expands a short option with an attached value", () => {
  const env = envWithInitdbArgs("-ELATIN1");

  assertEquals(newDatabaseSettings(env), {
    ...DEFAULT_SETTINGS,
    "postgresql.initdb_options": "--encoding=LATIN1",
  });
});

Deno.test("serverArgumentSettings() accepts each spelling of a server parameter", () => {
  assertEquals(serverArgumentSettings(["-c", "cron.a=b=c", "--work-mem=1MB", "-cjit=off"]), {
    "postgresql.parameters.cron.a": "b=c",
    "postgresql.parameters.work_mem": "1MB",
    "postgresql.parameters.jit": "off",
  });
});

Deno.test("serverArgumentSettings() rejects other options of postgres", async (t) => {
  const error = assertThrows(() => serverArgumentSettings(["-N", "5"]), Error);

  assertStringIncludes(error.message, "Invalid argument -N");
  await assertWording(t, error.message);
});

Deno.test("containerHbaSettings() uses only the rules in an existing database's pg_hba.conf", () => {
  const env = {};
  const hbaFile = "# A comment\n\nhost app app \\\n10.1.0.0/16 md5\n";

  // The backslash continues the line. Each rule becomes a setting, numbered from 1.
  assertEquals(containerHbaSettings(env, hbaFile), { "postgresql.hba.image_1": "host app app 10.1.0.0/16 md5" });
});
