/**
 * Tests recovery when pgraft cannot log in to PostgreSQL. The node that wins the failover is promoted, but keeps
 * rejecting connections over the network until an operator repairs the login over the local socket.
 *
 * An epoch is the term of one primary or winner. Clients insert rows throughout each test, which fails if an
 * acknowledged row is lost. The steps of a test share its cluster, and run in order until one fails. `docBlock()`
 * returns commands from a runbook, which the test runs.
 *
 * Rule R49 in docs/internals/rules.md: every node has the same catalog and would fail alike, so the failovers stop once
 * no other node can do better.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present, readTextFileIfExists } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { testStepsUnderLoad } from "../ordered_steps.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

const CANNOT_ACCEPT_CONNECTIONS =
  /could not start accepting connections: .*(not permitted to log in|not currently accepting)/;

/** Runs a statement over the local socket, as pgraft's OS user. Returns whether it succeeded. */
async function runLocally({ agent, port }: PgNode, role: string, sql: string): Promise<boolean> {
  const args = ["-X", "-h", join(agent.directory, "run"), "-p", String(port), "-U", role, "-d", "template1", "-c", sql];
  const env = { PGOPTIONS: "-c synchronous_commit=local" };
  return (await new Deno.Command(findProgram("psql"), { args, env, cwd: "/", ...nodeAccount() }).output()).success;
}

interface Winner {
  readonly node: PgNode;
  readonly epoch: number;
}

/** Waits for a winner of an epoch after `since` that stays up and admits the role `app` over its local socket. */
function untilWinnerWaits(cluster: PgCluster, since: number): Promise<Winner> {
  return until(async () => {
    const { epoch, to } = present((await cluster.history())[0], "a record");
    const node = cluster.node(to);
    const isWaiting = epoch > since && await runLocally(node, "app", "select");
    return isWaiting ? { node, epoch } : null;
  }, { what: "a winner stays up without accepting connections", timeoutMs: 120_000 });
}

/** Before PostgreSQL 16, a server that rejects connections admits only roles that its node has saved. */
async function untilRoleSeen(cluster: PgCluster, role: string): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.query("show server_version_num");
  const major = Math.floor(Number(rows[0]?.[0]) / 10_000);
  if (major >= 16) return;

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
  testStepsUnderLoad(`after "${cause}" on a ${size}-node cluster`, { size }, async (scenario, step) => {
    const { cluster, before: { primary, epoch } } = scenario;
    // The operator will apply the fix as this second superuser.
    using session = await primary.connect("template1");
    await session.query("create role admin superuser login");
    await untilRoleSeen(cluster, "admin");
    await session.query(cause);

    await step("the primary's status ends with the fix", async () => {
      const message = await untilStatusMessage(cluster, primary, /cannot log in/);

      assert(message.endsWith(fix), message);
    });

    await step("a switchover is refused", async () => {
      const response = await post(primary, "/v1/switchover", {});

      assertEquals(response.kind, "refused");
    });

    const winner = await step("after a crash, each node is tried at most once before a winner waits", async () => {
      primary.killPostmaster();

      const winner = await untilWinnerWaits(cluster, epoch);
      // Each attempt to promote a node uses up one epoch.
      const attempts = winner.epoch - epoch;
      assert(attempts <= size, `${attempts} attempts`);
      return winner;
    });

    await step("the cluster explains why the winner waits", async () => {
      const { explanations } = await cluster.explain();

      assertMatch(explanations[0]?.text ?? "", CANNOT_ACCEPT_CONNECTIONS);
    });

    await step("the winner rejects clients over the network", async () => {
      const address = { host: "127.0.0.1", port: winner.node.port, user: "app" };

      await assertRejects(() => connectPostgres({ address }));
    });

    await step("the runbook's diagnosis shows the cause", async () => {
      const diagnosis = docBlock("docs/runbooks/no-primary.md#login-diagnose");

      await untilBlockShows(winner.node, diagnosis, CANNOT_ACCEPT_CONNECTIONS);
    });

    if (size > 1) {
      await step("a winner that dies is replaced", async () => {
        await winner.node.kill();

        await untilWinnerWaits(cluster, winner.epoch);
        winner.node.restart();
      });
    }

    const recovered = await step("the fix over the winner's local socket restores the cluster", async () => {
      // The winner can still change, so each try looks it up again.
      await until(async () => {
        const { node } = await untilWinnerWaits(cluster, epoch);
        return await runLocally(node, "admin", fix) || null;
      }, { what: "the fix is applied" });

      return await cluster.settled();
    });

    // While the winner waited, the role `app` could log in there.
    await step("the local socket no longer admits other roles", async () => {
      const isAdmitted = await runLocally(recovered.primary, "app", "select");

      assertEquals(isAdmitted, false);
    });

    await step("the runbook's verification shows the recovery", async () => {
      await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/no-primary.md#login-verify"));
    });
  });
}
