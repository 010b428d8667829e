import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { configFrom, loadFrom, MINIMAL_ARGS, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { formatCheckReport, settingsHelp } from "./report.ts";
import { KNOWN_SETTINGS } from "./setting_names.ts";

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

Deno.test("formatCheckReport() shows values with their sources, and no secret", async () => {
  const report = formatCheckReport(await loadFrom(SOURCES)).replaceAll(/ +;/g, " ;").replaceAll(TEST_FILE, "FILE");
  const lines = [
    "id = 1 ; --node-id",
    "name = node1 ; default, from node.id",
    "join = ; default",
    "election_timeout = 90s ; env PGRAFT_RAFT_ELECTION_TIMEOUT",
    'superuser = "a ; b" ; FILE:4',
    "work_mem = 4MB ; FILE:6",
    "; primary_conninfo is set and not shown ; FILE:7",
    "; my.auth_token is set and not shown ; FILE:8",
    "password_encryption = scram-sha-256 ; FILE:9",
    "; x is set and not shown ; FILE:11",
    "; warning: FILE:13: odd.cluster_size has no meaning here",
  ];
  for (const line of lines) assertStringIncludes(report, `\n${line}`);
  assert(!report.includes("hunter2"));
});

Deno.test("formatCheckReport() writes a file that yields the same configuration", async () => {
  const sources = { ...SOURCES, files: { [TEST_FILE]: "[postgresql]\nsuperuser = 'a ; b'\n" } };
  const report = formatCheckReport(await loadFrom(sources));
  assertEquals(await configFrom({ files: { [TEST_FILE]: report } }), await configFrom(sources));
});

Deno.test("formatCheckReport() lists errors and warnings and counts the errors", async () => {
  const one = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--daemonize"] });
  assertEquals(
    formatCheckReport(one),
    'error: --log-level: log.level is "loud"; allowed: debug, info, warning, error, fatal\n' +
      "; warning: --daemonize: daemonize has no meaning here: pgraft runs in the foreground, and the service manager sets user, directory and limits\n" +
      "; 1 error in the configuration\n",
  );
  const two = await loadFrom({ args: [...MINIMAL_ARGS, "--log-level=loud", "--log-format=x"] });
  assert(formatCheckReport(two).endsWith("\n; 2 errors in the configuration\n"));
});

Deno.test("settingsHelp() describes every setting with flag, variable and what is allowed", () => {
  const help = settingsHelp();
  for (const { flag, variable, row } of KNOWN_SETTINGS) {
    for (const part of [`  ${flag} `, variable, row.help, row.type.allowed]) {
      assert(help.includes(part), `${part} must stand in the help`);
    }
  }
  assert(help.includes(`[log]
  --log-level debug|info|warning|error|fatal
        The least severe messages that are logged
        default: info; allowed: debug, info, warning, error, fatal
        level in [log], PGRAFT_LOG_LEVEL
`));
});
