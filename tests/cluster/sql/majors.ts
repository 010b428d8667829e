import { assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { rowsOf, sqlValue, untilInstalled, untilSettingsRead } from "../../kits/postgres/sql_kit.ts";
import { answersEverywhere, takesSettingsOver } from "./everywhere.ts";
import { showsWatchers, viewsMatchState } from "./group.ts";
import { takesAnyValue } from "./values.ts";

/** A long timeout, because the steps expect a stable leader even on a busy machine. */
const ELECTION_TIMEOUT_MS = "3000";

/** From PostgreSQL 17, ALTER SYSTEM accepts unknown `pgraft.*` names. Checks that pgraft ignores them. */
async function ignoresUnknownSettings({ nodes }: PgCluster): Promise<void> {
  const [node] = nodes;
  if (!node) throw new Error("There is no node");
  await untilSettingsRead(node);

  await rowsOf(node, "alter system set pgraft.nonsense = 'x'");
  await rowsOf(node, `alter system set pgraft.election_timeout = ${ELECTION_TIMEOUT_MS}`);
  await rowsOf(node, "select pg_reload_conf()");

  for (const member of nodes) {
    await until(
      async () =>
        await sqlValue(member, "select setting from pgraft.settings where name = 'pgraft.election_timeout'") ===
          ELECTION_TIMEOUT_MS || null,
      { what: `node ${member.id} has the new election timeout` },
    );
  }
  assertEquals(await sqlValue(node, "select count(*) from pgraft.settings where name like '%nonsense%'"), "0");
}

/** Tests the SQL interface on a cluster with another major version of PostgreSQL. */
export async function speaksSql(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await untilInstalled(cluster);
  const steps: readonly [string, typeof answersEverywhere][] = [
    ["settings are applied, and unknown names are ignored", ignoresUnknownSettings],
    ["functions and views all work", answersEverywhere],
    ["functions return or fail cleanly for arbitrary arguments", takesAnyValue],
    ["views match the cluster's state", viewsMatchState],
    ["views list the clients that watch keys", showsWatchers],
    ["settings can be changed with ALTER SYSTEM", takesSettingsOver],
  ];
  for (const [name, run] of steps) {
    if (!await t.step(`SQL ${name}`, () => run(cluster))) {
      throw new Error(`Not tried after a failure: what follows "${name}"`);
    }
  }
}
