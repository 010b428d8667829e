import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present, readTextFileIfExists } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { testUnderLoad, untilTrouble } from "../../kits/postgres/hardship_kit.ts";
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

/** Waits until a winner has stayed, and admits a role that a closed server refuses. */
function untilHeld(cluster: PgCluster, since: number): Promise<{ winner: PgNode; epoch: number }> {
  return until(async () => {
    const { epoch, to } = present((await cluster.history())[0], "a record");
    return epoch > since && await runLocally(cluster.node(to), "app", "select")
      ? { winner: cluster.node(to), epoch }
      : null;
  }, { what: "a winner stays closed", timeoutMs: 120_000 });
}

/** Before PostgreSQL 16, a closed server admits only the roles that its node has saved. Later versions save none. */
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

const CAUSES = [
  ["alter role postgres nologin", 'ALTER ROLE "postgres" LOGIN SUPERUSER'],
  ["alter database postgres allow_connections false", "ALTER DATABASE postgres ALLOW_CONNECTIONS true"],
] as const;

for (const [size, [cause, cure]] of [[1, CAUSES[0]], [3, CAUSES[0]], [3, CAUSES[1]]] as const) {
  testUnderLoad(`R49: after "${cause}" on ${size}, health fails, and a winner stays until the cure`, { size }, async (
    { cluster, before: { primary, epoch } },
  ) => {
    using session = await primary.connect("template1");
    await session.query("create role admin superuser login");
    await untilRoleSeen(cluster, "admin");
    await session.query(cause);
    assert((await untilTrouble(cluster, primary, /cannot log in/)).endsWith(cure));
    assertEquals((await post(primary, "/v1/switchover", {})).kind, "refused");

    primary.killPostmaster();
    let held = await untilHeld(cluster, epoch);
    assert(held.epoch <= epoch + size, `epoch ${held.epoch}`);
    const { explanations: findings } = await cluster.explain();
    assertMatch(findings[0]?.text ?? "", CANNOT_ACCEPT_CONNECTIONS);
    await assertRejects(() => connectPostgres({ place: { host: "127.0.0.1", port: held.winner.port, user: "app" } }));
    await untilBlockShows(
      held.winner,
      docBlock("docs/runbooks/no-primary.md#login-diagnose"),
      CANNOT_ACCEPT_CONNECTIONS,
    );

    if (size > 1) {
      await held.winner.kill();
      const lost = held;
      held = await untilHeld(cluster, lost.epoch);
      lost.winner.restart();
    }
    await until(async () => await runLocally((await untilHeld(cluster, epoch)).winner, "admin", cure) || null, {
      what: "the cure is applied",
    });
    const { primary: opened } = await cluster.settled();
    assertEquals(await runLocally(opened, "app", "select"), false);
    await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#login-verify"));
  });
}
