// Repeats the steps of pgraft's SQL interface that may depend on PostgreSQL's major version.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { rowsOf, sqlValue, untilInstalled, untilSettingsRead } from "../../kits/postgres/sql_kit.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { testEveryNode } from "./everywhere.ts";
import { testViews, testWatchers } from "./group.ts";
import { untilSqlValue } from "./outcomes.ts";
import { testSettings } from "./settings.ts";
import { testExtremeArguments } from "./values.ts";

/** A long timeout, because the steps expect a stable leader even on a busy machine. */
const ELECTION_TIMEOUT_MS = "3000";

/** From PostgreSQL 17, ALTER SYSTEM accepts unknown `pgraft.*` names. Leaves the long election timeout applied. */
async function testUnknownSetting(step: Step, { nodes }: PgCluster): Promise<void> {
  const node = present(nodes[0], "a node");
  await untilSettingsRead(node);
  await rowsOf(node, "alter system set pgraft.nonsense = 'x'");
  await rowsOf(node, `alter system set pgraft.election_timeout = ${ELECTION_TIMEOUT_MS}`);
  await rowsOf(node, "select pg_reload_conf()");

  await step("a known setting is applied next to an unknown one", async () => {
    const electionTimeout = "select setting from pgraft.settings where name = 'pgraft.election_timeout'";

    for (const member of nodes) await untilSqlValue(member, electionTimeout, ELECTION_TIMEOUT_MS);
  });

  await step("an unknown setting is not listed", async () => {
    assertEquals(await sqlValue(node, "select count(*) from pgraft.settings where name like '%nonsense%'"), "0");
  });
}

/** Tests the SQL interface on a cluster with another major version of PostgreSQL. The steps run in order. */
export async function speaksSql(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const step: Step = (name, run) => orderedSteps(t)(`SQL: ${name}`, run);
  await untilInstalled(cluster);

  await testUnknownSetting(step, cluster);
  await testEveryNode(step, cluster);
  await testExtremeArguments(step, cluster);
  await testViews(step, cluster);
  await testWatchers(step, cluster);
  await testSettings(step, cluster);
}
