import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster } from "../../kits/postgres/mod.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { openTerminal } from "../../kits/terminal/mod.ts";
import { answersRoleChecks, failsOverBehindHaproxy } from "./haproxy.ts";

async function showsMembers(cluster: PgCluster): Promise<void> {
  await until(async () => {
    const { primary: { id, port } } = await cluster.settled();
    const expected = {
      "status": `node${id} +127.0.0.1:${port} +primary +running`,
      "replication status":
        `\nnode${id} .*\n\\+ node.*\n\\+ node.*streaming +node${id} +0/\\w+ +[\\d.]+ k?B +[\\d.]+ k?B`,
      "dsn --role primary": `^host=127.0.0.1 port=${port}\n$`,
      "leader": `^Primary: node${id}\nRaft leader: node`,
      "health": "^Healthy\n$",
      "config hba list": " scram-sha-256\n",
    };
    for (const [line, pattern] of Object.entries(expected)) {
      const table = await runCtl(cluster, line);
      assertMatch(table, new RegExp(pattern));
      assert(table.split("\n").every((row) => row.length <= 80 || !/\S {2,}\S/.test(row)), table);
      JSON.parse(await runCtl(cluster, `${line} --output json`));
    }
  }, { what: "node 1 shows the settled cluster" });
  assertMatch(await runCtl(cluster, "replication status -o csv"), /^id,name,.*\n1,node1,.*\n2,.*\n3,.*\n$/);
}

async function changesRules(cluster: PgCluster): Promise<void> {
  const logIn = async (): Promise<void> => {
    using _session = await connectPostgres({ address: present(cluster.hosts()[1], "node 2"), database: "template1" });
  };
  const [{ name }] = JSON.parse(await runCtl(cluster, "config hba list --json")).rules;
  assertMatch((await tryCtl(cluster, "config hba add bad 'host all all all nonsense'")).err, /nonsense/);

  await runCtl(cluster, `config hba add closed 'host template1 all all reject' --before ${name}`);
  await until(() => assertRejects(logIn, Error, "reject"), { what: "the rule applies" });

  // Without a confirmation, ctl exits with 2.
  assertEquals((await tryCtl(cluster, "config hba remove closed")).code, 2);
  await runCtl(cluster, "config hba remove closed --dry-run");
  await runCtl(cluster, "config hba remove closed --force");
  await until(logIn, { what: "the rule no longer applies" });
}

async function replacesConfig(cluster: PgCluster): Promise<void> {
  const exported = await runCtl(cluster, "config export");
  const longer = `${exported}more = host a b all md5\n[postgresql.parameters]\nDateStyle = ISO, DMY\n`;

  assertEquals((await tryCtl(cluster, "config edit --replace - --force", "")).code, 2);
  assertMatch(await runCtl(cluster, "config edit --replace - --dry-run", longer), /\+ datestyle = ISO, DMY/);
  assertMatch(await runCtl(cluster, "config edit --replace - --force", longer), /is applied/);

  await runCtl(cluster, "config edit --replace - --force", exported);
  assertEquals(await runCtl(cluster, "config export"), exported);
}

async function editsInTerminal(cluster: PgCluster): Promise<void> {
  await using terminal = await openTerminal("pgraft ctl config edit; pgraft ctl config edit", {
    directory: cluster.root,
    env: { PGRAFT_API: ctlSocketOf(cluster), VISUAL: "echo editing; head -2 >>" },
  });
  const { shows, type } = terminal;
  const edit = async (): Promise<void> => {
    await shows(/editing$/);
    await type("[postgresql.parameters]", "Enter", "lock_timeout = 77s", "Enter");
    await shows(/\+ lock_timeout = 77s *\nContinue\? \[y\/N\]$/);
  };

  // The first edit is refused, because the configuration changes before it is confirmed.
  await edit();
  await runCtl(cluster, "config set work_mem=5MB");
  await type("y", "Enter");
  await shows(/Your edits are saved in/);

  await edit();
  await type("y", "Enter");
  await shows(/is applied *\n\+ lock_timeout/);

  assertEquals(
    await runCtl(cluster, "config get lock_timeout") + await runCtl(cluster, "config get work_mem"),
    "77s\n5MB\n",
  );
}

async function demotesOnlyThePrimary(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  for (const line of ["demote", "switchover --leader"]) {
    assertMatch((await tryCtl(cluster, `${line} node${standby.id} --force`)).err, /is the primary, not node/);
  }

  assertMatch(await runCtl(cluster, `demote node${primary.id} --force`), /is the primary now/);
}

/** Everyday commands and health checks. */
export const COMMAND_STEPS: readonly ClusterStep[] = [
  ["ctl shows the members in 80 columns, and as JSON or CSV", showsMembers],
  ["ctl adds and removes a pg_hba rule", changesRules],
  ["ctl replaces the configuration with a file", replacesConfig],
  ["ctl config edit does not overwrite a concurrent change", editsInTerminal, "tmux"],
  ["the health checks accept Patroni's query parameters", answersRoleChecks],
  ["ctl demotes a node only if it is the primary", demotesOnlyThePrimary],
  ["HAProxy follows failovers with the health checks", failsOverBehindHaproxy, "haproxy"],
];
