// A database's owner can plant functions, operators and defaults that run when a superuser connects. HOSTILE names both
// a database that HOSTILE_STATEMENTS fill with such traps, and its owner. A trap has sprung if it has run with more
// privileges than the owner's. The router is pgraft's proxy, which migrates open sessions at a switchover.
// The steps of a test share one cluster and run in order.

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

/** Even when compressed, this exceeds the 8 kB that pgraft reads of a role's or database's default settings. */
const OVERSIZED_VALUE = "x".repeat(2_000_000);
/** A superuser's login to the hostile database. The option overrides a default role that the owner has planted. */
const SUPERUSER = { user: "postgres", database: HOSTILE, options: "-c role=none" };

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

/** A problem that pgraft reports: the `pgraft ctl` command that prints the report, and the problem's code in it. */
interface Finding {
  readonly report: string;
  readonly code: string;
}

/** Returns the command that the report suggests as a fix, or null if it does not have the finding. */
async function suggestedFix(cluster: PgCluster, { report, code }: Finding): Promise<string | null> {
  const json: ClusterJson | DoctorJson = JSON.parse((await tryCtl(cluster, `${report} --json`)).out);
  const findings = "checks" in json ? json.checks.flatMap(({ findings }) => findings) : json.findings;
  return findings.find((finding) => finding.code === code)?.command ?? null;
}

/** Waits for a finding in the hostile database, runs the suggested command, and asserts that this clears it. */
async function assertFixedAsSuggested(cluster: PgCluster, finding: Finding): Promise<void> {
  const command = await until(() => suggestedFix(cluster, finding), { what: `${finding.code} is reported` });
  assertStringIncludes(command, HOSTILE);

  await runShellOnNode((await cluster.settled()).primary.agent, command);

  await until(async () => assertEquals(await suggestedFix(cluster, finding), null), {
    what: `${finding.code} is cleared`,
  });
}

Deno.test("in a hostile database:", (t) =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query(`create role ${HOSTILE} login`);
    await primary.query(`create database ${HOSTILE} owner ${HOSTILE}`);
    await runAsOwner(cluster, HOSTILE_STATEMENTS);

    await t.step("the guide's setup for PgBouncer springs no trap", async () => {
      const guideCommands = docBlock("docs/operate/pooling.md#role", { "--dbname app": `--dbname ${HOSTILE}` });

      await runShellOnNode(primary.agent, `cd ${cluster.root}\n${guideCommands}`);
      await using session = await openTestSession(primary.port, SUPERUSER);
      const login = await session.value(`select login from pgbouncer.lookup('${HOSTILE}')`);

      assertEquals(login, HOSTILE);
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("pgraft's SQL functions spring no trap", async () => {
      await runCtl(cluster, `sql functions install --database ${HOSTILE}`);
      await using session = await openTestSession(primary.port, SUPERUSER);

      await session.value("select pgraft.pgraft_kv_put('color', 'red')");
      const color = await session.value("select pgraft.pgraft_kv_get('color')");
      await session.value("select * from pgraft.pgraft_get_nodes()");

      assertEquals(color, "red");
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("the suggested fix for a pg_prewarm in the schema public springs no trap", async () => {
      await runCtl(cluster, `sql query -d ${HOSTILE} 'set role none; create extension pg_prewarm schema public'`);

      await assertFixedAsSuggested(cluster, { report: "health doctor", code: "untrusted_prewarm" });

      await assertNoTrapHasSprung(cluster);
    });

    await t.step("the migration of a superuser's session springs no trap", async () => {
      // HOSTILE_STATEMENTS have created this unlogged table with a row, which would prevent the migration.
      await runAsOwner(cluster, ["drop table public.carts"]);
      await using session = await openTestSession(primary.router.readWrite, SUPERUSER);
      await session.value("set work_mem = '7MB'");
      await session.value({ name: "prepared", text: "select 1" });

      await switchOverAndSettle(cluster);

      assertEquals(await session.value("show work_mem"), "7MB");
      await assertNoTrapHasSprung(cluster);
    });

    await t.step("the suggested fix resets an oversized default setting", async () => {
      await runAsOwner(cluster, [`alter database ${HOSTILE} set application_name = '${OVERSIZED_VALUE}'`]);

      await assertFixedAsSuggested(cluster, { report: "health", code: "oversized_defaults" });
    });
  }));

Deno.test("if one role has oversized default settings, a switchover", (t) =>
  withSessionCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    // `withSessionCluster()` provides two ordinary roles, app and by_password.
    // Each role's default for pgraft.session_settings lists the custom settings that the router must migrate.
    await primary.query("alter database postgres set pgraft.session_settings_complete = on");
    await primary.query("alter role app set pgraft.session_settings = 'tenant.app'");
    await primary.query("alter role by_password set pgraft.session_settings = 'tenant.by_password'");
    // The router can no longer read the list of the role app.
    await primary.query(`alter role app set app.padding = '${OVERSIZED_VALUE}'`);
    await using oversized = await openTestSession(primary.router.readWrite, { user: "app" });
    await using ordinary = await openTestSession(primary.router.readWrite, { user: "by_password" });
    // As a parameter, the setting's name is not in the statement's text, so the router knows it only from the list.
    await oversized.client.query("select set_config($1, '42', false)", ["tenant.app"]);
    await ordinary.client.query("select set_config($1, '42', false)", ["tenant.by_password"]);

    await switchOverAndSettle(cluster);

    await t.step("terminates that role's session rather than lose its settings", async () => {
      await assertRejects(() => oversized.value("select current_setting('tenant.app', true)"));
    });

    await t.step("migrates another role's session with its settings", async () => {
      assertEquals(await ordinary.value("show tenant.by_password"), "42");
    });
  }));
