// Normal operation must not alarm anyone who reads pgraft's log. The agent is a node's pgraft process, and the epoch
// rises with each change of primary.

import { assert, assertEquals, assertNotMatch } from "@std/assert";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";

/** Returns the lines of one level from every agent's log. A line begins with its time and its level. */
function loggedLines(cluster: PgCluster, level: string): string[] {
  const lines = cluster.nodes.flatMap(({ agent }) => agent.output().split("\n"));
  return lines.filter((line) => line.split(" ")[1] === level);
}

async function queryValue(node: PgNode, sql: string): Promise<unknown> {
  return (await node.queryLocally(sql)).rows[0]?.[0];
}

/** Returns once the checkpointer has seen the empty synchronous_standby_names. */
async function turnSynchronousModeOff(cluster: PgCluster, primary: PgNode): Promise<void> {
  await runCtl(cluster, "config set synchronous_mode=off --yes");
  await until(async () => assertEquals(await queryValue(primary, "show synchronous_standby_names"), ""), {
    what: "the list is empty",
  });
  // The checkpointer reloads its configuration between the two, if not before.
  await primary.queryLocally("checkpoint; checkpoint");
}

/**
 * Commits wait for standbys only once the checkpointer has seen the setting. The agent verifies that with test commits,
 * whose sessions it terminates. This keeps the checkpointer stopped until the first of them has failed to wait.
 */
async function turnSynchronousModeOnWithLateCheckpointer(cluster: PgCluster, primary: PgNode): Promise<void> {
  const pid = Number(await queryValue(primary, "select pid from pg_stat_activity where backend_type = 'checkpointer'"));
  // PostgreSQL logs this for each terminated session. A text with n such lines splits into n + 1 parts.
  const countTestCommits = (): number => primary.serverLog().split("FATAL:  terminating connection").length - 1;
  const countBefore = countTestCommits();

  Deno.kill(pid, "SIGSTOP");
  await Promise.all([
    runCtl(cluster, "config set synchronous_mode=quorum"),
    until(() => assert(countTestCommits() > countBefore), { what: "a test commit has not waited" })
      .finally(() => Deno.kill(pid, "SIGCONT")),
  ]);
}

Deno.test("the life of a healthy cluster, from its start through a switchover to its stop, logs no warning", () =>
  withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();

    okValue(await post(primary, "/v1/switchover", {}));
    await cluster.untilWritable(epoch);
    await cluster.settled();
    await Promise.all(cluster.nodes.map(({ agent }) => agent.terminate()));

    assert(loggedLines(cluster, "INFO").length > 0, "the test must recognize the log's format");
    assertEquals(loggedLines(cluster, "WARNING"), []);
    assertEquals(loggedLines(cluster, "ERROR"), []);
  }));

// T8 in docs/internals/rules.md: commits ignore a first list of standbys until the checkpointer has published it.
Deno.test("a checkpointer that applies synchronous_standby_names late causes no warning", () =>
  withPgCluster({ size: 2 }, async (cluster) => {
    const { primary } = await cluster.settled();
    await turnSynchronousModeOff(cluster, primary);

    await turnSynchronousModeOnWithLateCheckpointer(cluster, primary);
    await cluster.settled();

    assertNotMatch(primary.agent.output(), /code=operation_failed/);
  }));
