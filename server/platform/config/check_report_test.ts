// Tests the report of the configuration check and the help text. "hunter2" stands for a secret.
import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { configFrom, loadFrom, MINIMAL_ARGS, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { settingsHelp } from "./help.ts";
import { formatCheckReport } from "./check_report.ts";
import { KNOWN_SETTINGS } from "./setting_names.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The report cites the file's lines by number: superuser is on line 4, work_mem on 6, password_encryption on 9. */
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

/** The report for `SOURCES`, without the padding before its comments, and with FILE for the file's path. */
async function compactReport(): Promise<string> {
  return formatCheckReport(await loadFrom(SOURCES)).replaceAll(/ +;/g, " ;").replaceAll(TEST_FILE, "FILE");
}

Deno.test("formatCheckReport() shows each value with its source", async () => {
  const report = await compactReport();

  assertStringIncludes(report, "\nid = 1 ; --node-id");
  assertStringIncludes(report, "\njoin = ; default");
  assertStringIncludes(report, "\nelection_timeout = 90s ; env PGRAFT_RAFT_ELECTION_TIMEOUT");
  assertStringIncludes(report, '\nsuperuser = "a ; b" ; FILE:4');
  assertStringIncludes(report, "\nwork_mem = 4MB ; FILE:6");
  assertStringIncludes(report, "\npassword_encryption = scram-sha-256 ; FILE:9");
});

Deno.test("formatCheckReport() hides secrets", async () => {
  assertNotMatch(await compactReport(), /hunter2/);
});

Deno.test("formatCheckReport() explains the values that are derived, hidden or ignored", async (t) => {
  const lines = (await compactReport()).split("\n");

  const derivedName = lines.filter((line) => line.startsWith("name = node1 "));
  const commentsOnFile = lines.filter((line) => line.startsWith(";") && line.includes("FILE:"));
  assertEquals(derivedName, ["name = node1 ; default, from node.id"]);
  assertStringIncludes(commentsOnFile.join(), "primary_conninfo is set (value hidden)");
  assertStringIncludes(commentsOnFile.join(), "odd.cluster_size has no effect");
  await assertWording(t, [...derivedName, ...commentsOnFile]);
});

Deno.test("formatCheckReport() returns a valid file that yields the same configuration", async () => {
  const sources = { ...SOURCES, files: { [TEST_FILE]: "[postgresql]\nsuperuser = 'a ; b'\n" } };
  const report = formatCheckReport(await loadFrom(sources));

  assertEquals(await configFrom({ files: { [TEST_FILE]: report } }), await configFrom(sources));
});

Deno.test("formatCheckReport() does not count a warning as an error", async (t) => {
  // --daemonize has no effect, which causes a warning.
  const result = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--daemonize"] });

  const report = formatCheckReport(result);

  assertStringIncludes(report, "warning: --daemonize");
  assertStringIncludes(report, "1 error in the configuration");
  await assertWording(t, report);
});

Deno.test("formatCheckReport() lists every error", async (t) => {
  const result = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--log-format=x"] });

  const report = formatCheckReport(result);

  assertStringIncludes(report, 'error: --log-level: Invalid value "loud"');
  assertStringIncludes(report, 'error: --log-format: Invalid value "x"');
  assertStringIncludes(report, "2 errors in the configuration");
  await assertWording(t, report);
});

Deno.test("settingsHelp() describes every setting", () => {
  const help = settingsHelp();

  for (const { flag, variable, definition } of KNOWN_SETTINGS) {
    assertStringIncludes(help, `  ${flag} `);
    assertStringIncludes(help, variable);
    assertStringIncludes(help, definition.help);
    assertStringIncludes(help, definition.type.allowed);
  }
});

Deno.test("settingsHelp() lays out a setting under its section's header", async (t) => {
  const [firstLogSetting] = settingsHelp().match(/^\[log\]\n[^]*?PGRAFT_LOG_LEVEL$/m) ?? [];

  assert(firstLogSetting);
  assertStringIncludes(firstLogSetting, "[log]\n  --log-level debug|info|warning|error|fatal\n");
  await assertWording(t, firstLogSetting);
});
