import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { parseIni } from "../../../server/platform/config/ini.ts";
import { type CliResult, runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

function runImport(name: string, text: string): Promise<CliResult> {
  return runMain(["import", name], { files: { [name]: text } });
}

function settingsIn(text: string): Record<string, string> {
  return Object.fromEntries(parseIni(text).entries.map(({ section, key, value }) => [`${section}.${key}`, value]));
}

const PATRONI = `
scope: 15/main
name: db1
etcd3: {hosts: [a, b], password: hunter2}
restapi: {listen: "[::]:8009", authentication: {password: hunter2}}
novelty: hunter2
bootstrap:
  dcs:
    synchronous_mode: on
    synchronous_mode_strict: yes
    postgresql:
      parameters: {work_mem: 4MB, archive_mode: on, fsync: off}
postgresql:
  listen: "*:5433"
  authentication:
    superuser: {username: boss, password: hunter2}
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

Deno.test("import translates a patroni.yml, names what has no equivalent, and shows no password", async (t) => {
  const { code, out, err } = await runImport("patroni.yml", PATRONI);
  assertEquals(code, 0, err);
  assertEquals(settingsIn(out), {
    "node.name": "db1",
    "cluster.name": "15-main",
    "cluster.synchronous_mode": "strict",
    "api.listen": "[::]:8009",
    "postgresql.listen": "0.0.0.0:5433",
    "postgresql.superuser": "boss",
    "postgresql.parameters.work_mem": "8MB",
    "postgresql.parameters.archive_mode": "true",
    "postgresql.parameters.archive_command": "cp %p '/a #b/%f'",
    "postgresql.hba.rule1": 'host "a  #b" all 10.0.0.0/8 md5',
    "postgresql.hba.rule2": "local all all peer map=staff",
    "postgresql.hba.map1": "map staff alice app",
  });

  const untranslated = out.split("\n").filter((line) => line.startsWith("# - ")).join("\n");
  for (const key of ["etcd3", "novelty", "restapi.authentication", "fsync", "pg_hba"]) {
    assertStringIncludes(untranslated, key);
  }
  assertStringIncludes(err, "cluster.members");
  await assertWording(t, untranslated);
  await assertWording(t, err);
  assert(!(out + err).includes("hunter2"));
});

Deno.test("import derives addresses and members from ramd's hosts and ports", async () => {
  const lines =
    "node_id=2 hostname=b rale_port=7500 http_port=8080 log_file= node_1_hostname=a node_2_hostname=b database_password=hunter2 novelty=1";
  const { out } = await runImport("ramd.conf", lines.replaceAll(" ", "\n"));

  assertEquals(settingsIn(out), {
    "node.id": "2",
    "cluster.members": "1@a:7500, 2@b:7500",
    "raft.listen": "0.0.0.0:7500",
    "raft.advertise": "b:7500",
    "api.listen": "127.0.0.1:8080",
  });
  assertMatch(out, /# - database_password: .*\n# - novelty: /);
  assert(!out.includes("hunter2"));
});

Deno.test("import derives the node ID from the position in the old extension's initial_cluster", async () => {
  const text = "pgraft.name = 'b'\npgraft.initial_cluster = 'a=http://a:2380,b=http://b:2380'";
  assertEquals(settingsIn((await runImport("pgraft.conf", text)).out), {
    "node.id": "2",
    "node.name": "b",
    "cluster.members": "1@a:2380, 2@b:2380",
  });
});

Deno.test("import prints nothing for a file that it cannot translate", async (t) => {
  const messages: Record<string, string> = {};
  for (const text of ["a: 1\npassword: hunter2: x", "- a", "a: &a {b: *a}", 'name: "a\\n[api]"']) {
    const { code, out, err } = await runImport("p.yml", text);
    assertEquals([code, out], [1, ""]);
    assert(!err.includes("hunter2"));
    messages[text] = err;
  }

  await assertWording(t, messages);
});
