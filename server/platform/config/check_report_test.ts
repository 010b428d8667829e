// Tests the report of the configuration check and the help text. "hunter2" stands for a secret.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { configFrom, loadFrom, MINIMAL_ARGS, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { settingsHelp } from "./help.ts";
import { formatCheckReport } from "./check_report.ts";
import { KNOWN_SETTINGS } from "./setting_names.ts";

const assertWording = wordingOf(import.meta.url);

const SOURCES = {
  files: {
    [TEST_FILE]: [
      "[cluster]",
      "secret_file = /s",
      "[postgresql]",
      'superuser = "a ; b"',
      "[postgresql.parameters]",
      "work_mem = 4MB",
      "primary_conninfo = 'host=a password=hunter2'",
      "my.auth_token = hunter2",
      "password_encryption = scram-sha-256",
      "[postgresql.hba]",
      "x = host all all ::/0 ldap ldapbindpasswd=hunter2",
      "[odd]",
      "cluster_size = 3",
    ].join("\n"),
  },
  env: { PGRAFT_RAFT_ELECTION_TIMEOUT: "90s" },
  args: MINIMAL_ARGS,
};

Deno.test("formatCheckReport() shows each value with its source, and hides secrets", async (t) => {
  const report = formatCheckReport(await loadFrom(SOURCES)).replaceAll(/ +;/g, " ;").replaceAll(TEST_FILE, "FILE");
  const lines = [
    "id = 1 ; --node-id",
    "join = ; default",
    "election_timeout = 90s ; env PGRAFT_RAFT_ELECTION_TIMEOUT",
    'superuser = "a ; b" ; FILE:4',
    "work_mem = 4MB ; FILE:6",
    "password_encryption = scram-sha-256 ; FILE:9",
  ];

  for (const line of lines) assertStringIncludes(report, `\n${line}`);
  assert(!report.includes("hunter2"));

  const explained = report.split("\n").filter((line) => /^name = node1 |^;.*FILE:/.test(line));
  await assertWording(t, explained);
});

Deno.test("formatCheckReport() returns a valid file that yields the same configuration", async () => {
  const sources = { ...SOURCES, files: { [TEST_FILE]: "[postgresql]\nsuperuser = 'a ; b'\n" } };
  const report = formatCheckReport(await loadFrom(sources));

  assertEquals(await configFrom({ files: { [TEST_FILE]: report } }), await configFrom(sources));
});

Deno.test("formatCheckReport() lists errors and warnings and counts the errors", async (t) => {
  const withOneError = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--daemonize"] });
  await assertWording(t, formatCheckReport(withOneError));

  const withTwoErrors = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--log-format=x"] });
  await assertWording(t, formatCheckReport(withTwoErrors));
});

Deno.test("settingsHelp() shows the flag, variable and allowed values of every setting", async (t) => {
  const help = settingsHelp();
  for (const { flag, variable, definition } of KNOWN_SETTINGS) {
    for (const part of [`  ${flag} `, variable, definition.help, definition.type.allowed]) {
      assert(help.includes(part), `${part} must appear in the help`);
    }
  }

  const firstLogSetting = help.match(/^\[log\]\n[^]*?PGRAFT_LOG_LEVEL$/m);
  assert(firstLogSetting);
  await assertWording(t, firstLogSetting[0]);
});
