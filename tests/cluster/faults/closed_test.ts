/**
 * Tests recovery when pgraft cannot log in to PostgreSQL. The node that wins the failover is promoted, but keeps
 * rejecting connections over the network until an operator repairs the login over the local socket.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present, readTextFileIfExists } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { testUnderLoad, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

const CANNOT_ACCEPT_CONNECTIONS =
  /could not start accepting connections: .*(not permitted to log in|not currently accepting)/;

/** Runs a statement over the local socket, as pgraft's OS user. Returns whether it succeeded. */
async function runLocally({ agent, port }: PgNode, role: string, sql: string): Promise<boolean> {
  const args = ["-X", "-h", join(agent.directory, "run"), "-p", String(port), "-U", role, "-d", "template1", "-c", sql];
  const env = { PGOPTIONS: "-c synchronous_commit=local" };
  return (await new Deno.Command(findProgram("psql"), { args, env, cwd: "/", ...nodeAccount() }).output()).success;
}

/** Waits for a winner of an epoch after `since` that stays up and admits the role `app` over its local socket. */
function untilWinnerStays(cluster: PgCluster, since: number): Promise<{ winner: PgNode; epoch: number }> {
  return until(async () => {
    const { epoch, to } = present((await cluster.history())[0], "a record");
    return epoch > since && await runLocally(cluster.node(to), "app", "select")
      ? { winner: cluster.node(to), epoch }
      : null;
  }, { what: "a winner stays up without accepting connections", timeoutMs: 120_000 });
}

/** Before PostgreSQL 16, a server that rejects connections admits only roles that its node has saved. */
async function untilRoleSeen(cluster: PgCluster, role: string): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.query("show server_version_num");
  if (Number(rows[0]?.[0]) >= 160_000) return;

  for (const { agent } of cluster.nodes) {
    await until(async () => {
      const roles = await readTextFileIfExists(join(agent.directory, "ha", "roles.json"));
      return roles?.includes(role) || null;
    }, { what: `each node has seen ${role}` });
  }
}

const ROLE_CANNOT_LOG_IN = {
  cause: "alter role postgres nologin",
  fix: 'ALTER ROLE "postgres" LOGIN SUPERUSER',
};
const DATABASE_REJECTS_CONNECTIONS = {
  cause: "alter database postgres allow_connections false",
  fix: "ALTER DATABASE postgres ALLOW_CONNECTIONS true",
};
const CASES = [
  { size: 1, ...ROLE_CANNOT_LOG_IN },
  { size: 3, ...ROLE_CANNOT_LOG_IN },
  { size: 3, ...DATABASE_REJECTS_CONNECTIONS },
];

for (const { size, cause, fix } of CASES) {
  testUnderLoad(`R49: after "${cause}", a ${size}-node cluster reports the fix and waits for it`, { size }, async (
    { cluster, before: { primary, epoch } },
  ) => {
    using session = await primary.connect("template1");
    await session.query("create role admin superuser login");
    await untilRoleSeen(cluster, "admin");

    await session.query(cause);
    assert((await untilStatusMessage(cluster, primary, /cannot log in/)).endsWith(fix));
    assertEquals((await post(primary, "/v1/switchover", {})).kind, "refused");

    primary.killPostmaster();
    let waiting = await untilWinnerStays(cluster, epoch);
    // Each node is tried at most once, so the epoch does not keep growing.
    assert(waiting.epoch <= epoch + size, `epoch ${waiting.epoch}`);

    const { explanations: findings } = await cluster.explain();
    assertMatch(findings[0]?.text ?? "", CANNOT_ACCEPT_CONNECTIONS);
    await assertRejects(() =>
      connectPostgres({ address: { host: "127.0.0.1", port: waiting.winner.port, user: "app" } })
    );
    await untilBlockShows(
      waiting.winner,
      docBlock("docs/runbooks/no-primary.md#login-diagnose"),
      CANNOT_ACCEPT_CONNECTIONS,
    );

    // A waiting winner that dies is replaced by another one.
    if (size > 1) {
      await waiting.winner.kill();
      const lost = waiting;
      waiting = await untilWinnerStays(cluster, lost.epoch);
      lost.winner.restart();
    }

    await until(async () => await runLocally((await untilWinnerStays(cluster, epoch)).winner, "admin", fix) || null, {
      what: "the fix is applied",
    });

    const { primary: recovered } = await cluster.settled();
    assertEquals(await runLocally(recovered, "app", "select"), false);
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#login-verify"));
  });
}
