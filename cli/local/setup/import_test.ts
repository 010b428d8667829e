// `pgraft import` translates another tool's configuration to a pgraft.conf, which it prints. It reads those of Patroni
// and of pgraft's two predecessors: the daemon ramd, and a PostgreSQL extension that was also called pgraft.
//
// `assertWording()` compares a whole text with its snapshot.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { parseIni } from "../../../server/platform/config/ini.ts";
import { type CliResult, runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

const assertWording = wordingOf(import.meta.url);

function runImport(name: string, text: string): Promise<CliResult> {
  return runMain(["import", name], { files: { [name]: text } });
}

/** Parses a pgraft.conf into its values by SECTION.KEY. */
function settingsIn(text: string): Record<string, string> {
  return Object.fromEntries(parseIni(text).entries.map(({ section, key, value }) => [`${section}.${key}`, value]));
}

/** Returns the comments in which the output lists what was not translated. */
function untranslatedIn(out: string): string {
  return out.split("\n").filter((line) => line.startsWith("# - ")).join("\n");
}

/** No output may contain this, even where it is the value of an unknown key. */
const PASSWORD = "hunter2";

const PATRONI_YML = `
scope: 15/main
name: db1
etcd3: {hosts: [a, b], password: ${PASSWORD}}
restapi: {listen: "[::]:8009", authentication: {password: ${PASSWORD}}}
novelty: ${PASSWORD}
bootstrap:
  dcs:
    synchronous_mode: on
    synchronous_mode_strict: yes
    postgresql:
      parameters: {work_mem: 4MB, archive_mode: on, fsync: off}
postgresql:
  listen: "*:5433"
  authentication:
    superuser: {username: boss, password: ${PASSWORD}}
  parameters:
    work_mem: 8MB
    pgraft.data_dir: /etc
    archive_command: >
      cp %p '/a #b/%f'
  pg_hba:
  - 'host  "a  #b" all 10.0.0.0/8 md5 # office'
  - local all all peer map=staff
  - local all @admins peer
  pg_ident:
  - staff alice app
`;

Deno.test("import translates a patroni.yml", async () => {
  const { code, out, err } = await runImport("patroni.yml", PATRONI_YML);

  assertEquals(code, EXIT.ok, err);
  assertEquals(settingsIn(out), {
    "node.name": "db1",
    "cluster.name": "15-main", // From `scope`, without the slash.
    "cluster.synchronous_mode": "strict",
    "api.listen": "[::]:8009",
    "postgresql.listen": "0.0.0.0:5433",
    "postgresql.superuser": "boss",
    "postgresql.parameters.work_mem": "8MB", // The node's own value overrides that of bootstrap.dcs.
    "postgresql.parameters.archive_mode": "true",
    "postgresql.parameters.archive_command": "cp %p '/a #b/%f'",
    "postgresql.hba.rule1": 'host "a  #b" all 10.0.0.0/8 md5',
    "postgresql.hba.rule2": "local all all peer map=staff",
    "postgresql.hba.map1": "map staff alice app",
  });
});

Deno.test("import lists what it has not translated of a patroni.yml", async (t) => {
  // pgraft needs no etcd, authenticates with tokens, and keeps fsync on. The last pg_hba rule refers to another file.
  const { out } = await runImport("patroni.yml", PATRONI_YML);

  const untranslated = untranslatedIn(out);
  for (const key of ["etcd3", "novelty", "restapi.authentication", "fsync", "pg_hba"]) {
    assertStringIncludes(untranslated, key);
  }
  await assertWording(t, untranslated);
});

Deno.test("import names the required settings that a patroni.yml cannot supply", async (t) => {
  const { err } = await runImport("patroni.yml", PATRONI_YML);

  assertStringIncludes(err, "cluster.members");
  await assertWording(t, err);
});

Deno.test("import shows no password of a patroni.yml", async () => {
  const { out, err } = await runImport("patroni.yml", PATRONI_YML);

  assert(!out.includes(PASSWORD));
  assert(!err.includes(PASSWORD));
});

/** `rale_port` is the port of ramd's consensus protocol. */
const RAMD_CONF = `
node_id=2
hostname=b
rale_port=7500
http_port=8080
log_file=
node_1_hostname=a
node_2_hostname=b
database_password=${PASSWORD}
novelty=1
`;

Deno.test("import derives addresses and members from ramd's hosts and ports", async () => {
  const { out } = await runImport("ramd.conf", RAMD_CONF);

  assertEquals(settingsIn(out), {
    "node.id": "2",
    "cluster.members": "1@a:7500, 2@b:7500",
    "raft.listen": "0.0.0.0:7500",
    "raft.advertise": "b:7500",
    "api.listen": "127.0.0.1:8080",
  });
});

Deno.test("import lists the untranslated keys of a ramd.conf, without the password", async () => {
  const { out } = await runImport("ramd.conf", RAMD_CONF);

  assertMatch(out, /# - database_password: .*\n# - novelty: /);
  assert(!out.includes(PASSWORD));
});

Deno.test("import derives the node ID from the position in the extension's initial_cluster", async () => {
  const conf = "pgraft.name = 'b'\npgraft.initial_cluster = 'a=http://a:2380,b=http://b:2380'";

  const { out } = await runImport("pgraft.conf", conf);

  assertEquals(settingsIn(out), { "node.id": "2", "node.name": "b", "cluster.members": "1@a:2380, 2@b:2380" });
});

const INVALID_FILES = [
  {
    name: "a syntax error, without quoting its line",
    yaml: `a: 1\npassword: ${PASSWORD}: x`,
    message: "p.yml:2 is not valid YAML",
  },
  { name: "YAML that is not a mapping", yaml: "- a", message: "contains no Patroni settings" },
  { name: "a mapping that contains itself", yaml: "a: &a {b: *a}", message: "nested too deeply" },
  { name: "a value that would inject a section", yaml: String.raw`name: "a\n[api]"`, message: "contains a line break" },
];

for (const { name, yaml, message } of INVALID_FILES) {
  Deno.test(`import rejects ${name}`, async (t) => {
    const { code, out, err } = await runImport("p.yml", yaml);

    assertEquals(code, EXIT.failure);
    assertEquals(out, "");
    assertStringIncludes(err, message);
    assert(!err.includes(PASSWORD));
    await assertWording(t, err);
  });
}
