// A database's owner can plant functions and defaults that run when a superuser connects. The kit's hostile database is
// full of such traps, and `takeSprungTraps()` returns those that have run with privileges.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import type { DoctorJson } from "../../../server/health/schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { HOSTILE, HOSTILE_STATEMENTS, takeSprungTraps } from "../../kits/postgres/hostile_database.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { openTestSession, switchOverAndSettle, withSessionCluster } from "../../kits/postgres/session_kit.ts";

/** Enough to exceed pgraft's limit after compression. */
const OVERSIZED_BYTES = 2_000_000;

/** Runs statements as the owner. */
async function runAsOwner(cluster: PgCluster, statements: readonly string[]): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openTestSession(primary.port, { user: "postgres", database: HOSTILE });
  await session.client.query(`set search_path = pg_catalog; set session authorization ${HOSTILE}`);
  for (const statement of statements) await session.client.query(statement);
}

async function assertNoTrapHasSprung(cluster: PgCluster): Promise<void> {
  const nodes = [(await cluster.settled()).primary, ...await cluster.standbys()];
  assertEquals((await Promise.all(nodes.map(takeSprungTraps))).flat(), []);
}

/** Returns the command that a ctl report suggests for a finding, or null if there is no such finding. */
async function findCommand(cluster: PgCluster, line: string, code: string): Promise<string | null> {
  const report: ClusterJson | DoctorJson = JSON.parse((await tryCtl(cluster, `${line} --json`)).out);
  const findings = "checks" in report ? report.checks.flatMap(({ findings }) => findings) : report.findings;
  return findings.find((finding) => finding.code === code)?.command ?? null;
}

/** Waits for a finding, runs the command that it suggests, and waits until it is cleared. */
async function fixAsSuggested(cluster: PgCluster, line: string, code: string): Promise<void> {
  const command = await until(() => findCommand(cluster, line, code), { what: `${line} reports ${code}` });
  assertStringIncludes(command, HOSTILE);
  await runShellOnNode((await cluster.settled()).primary.agent, command);
  await until(async () => await findCommand(cluster, line, code) === null || null, { what: `${code} is cleared` });
}

Deno.test("a cluster runs no code of a hostile database's owner with privileges", (t) =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query(`create role ${HOSTILE} login`);
    await primary.query(`create database ${HOSTILE} owner ${HOSTILE}`);
    await runAsOwner(cluster, HOSTILE_STATEMENTS);
    const superuser = { user: "postgres", database: HOSTILE, options: "-c role=none" };

    await t.step("when PgBouncer's role is set up as the guide says", async () => {
      const block = docBlock("docs/operate/pooling.md#role", { "--dbname app": `--dbname ${HOSTILE}` });
      await runShellOnNode(primary.agent, `cd ${cluster.root}\n${block}`);

      await using session = await openTestSession(primary.port, superuser);
      assertEquals(await session.value(`select login from pgbouncer.lookup('${HOSTILE}')`), HOSTILE);
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("when pgraft's SQL functions are called", async () => {
      await runCtl(cluster, `sql functions install --database ${HOSTILE}`);

      await using session = await openTestSession(primary.port, superuser);
      await session.value("select pgraft.pgraft_kv_put('color', 'red')");
      assertEquals(await session.value("select pgraft.pgraft_kv_get('color')"), "red");
      await session.value("select * from pgraft.pgraft_get_nodes()");
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("when the doctor's command replaces a pg_prewarm in public", async () => {
      await runCtl(cluster, `sql query -d ${HOSTILE} 'set role none; create extension pg_prewarm schema public'`);

      await fixAsSuggested(cluster, "health doctor", "untrusted_prewarm");

      await assertNoTrapHasSprung(cluster);
    });

    await t.step("when the router migrates a superuser's session", async () => {
      // An unlogged table with rows would prevent the migration.
      await runAsOwner(cluster, ["drop table public.carts"]);
      await using session = await openTestSession(primary.router.readWrite, superuser);
      await session.value("set work_mem = '7MB'");
      await session.value({ name: "prepared", text: "select 1" });

      await switchOverAndSettle(cluster);

      assertEquals(await session.value("show work_mem"), "7MB");
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("and health names an oversized default, with a command that resets it", async () => {
      await runAsOwner(cluster, [`alter database ${HOSTILE} set application_name = '${"x".repeat(OVERSIZED_BYTES)}'`]);

      await fixAsSuggested(cluster, "health", "oversized_defaults");
    });
  }));

Deno.test("a switchover terminates the sessions of a role with oversized defaults, and migrates the others", () =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query("alter database postgres set pgraft.session_settings_complete = on");
    for (const role of ["app", "by_password"]) {
      await primary.query(`alter role ${role} set pgraft.session_settings = 'tenant.${role}'`);
    }
    // The router cannot read this role's list of settings any more, and must not migrate a session without them.
    await primary.query(`alter role app set app.padding = '${"x".repeat(OVERSIZED_BYTES)}'`);
    await using oversized = await openTestSession(primary.router.readWrite, { user: "app" });
    await using ordinary = await openTestSession(primary.router.readWrite, { user: "by_password" });
    await oversized.client.query("select set_config($1, '42', false)", ["tenant.app"]);
    await ordinary.client.query("select set_config($1, '42', false)", ["tenant.by_password"]);

    await switchOverAndSettle(cluster);

    await assertRejects(() => oversized.value("select current_setting('tenant.app', true)"));
    assertEquals(await ordinary.value("show tenant.by_password"), "42");
  }));
