/**
 * pg_upgrade restores each schema as a superuser, and PostgreSQL then evaluates some of its owner's code. This checks
 * that a major upgrade from OLD to NEW allows that only for the roles that the operator trusts.
 *
 * The role `tenant` is not a superuser. Its trap creates a file on the server, which only a superuser can. The steps
 * share a single node, and run in order.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { siblingsOf } from "../../../pg/instance/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { LACKS_NEW, NEW, OLD, untilUpgrade, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { assertRefusedBeforePause, upgrade } from "./upgrade_command.ts";

const ONE_NODE = { size: 1, flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS };

/**
 * The query that validates a foreign key contains the cast, and the planner evaluates that to estimate a selectivity.
 * So the trap needs neither a row nor an immutable function.
 */
function trapSql(traceFile: string): string {
  return `create schema tenant authorization tenant;
    set session authorization tenant;
    create function tenant.write_file() returns int language plpgsql as $$ begin
      copy (select) to '${traceFile}';
      return 1;
    exception when insufficient_privilege then return 1;
    end $$;
    create function tenant.estimated() returns int language plpgsql stable as 'begin return tenant.write_file(); end';
    create type tenant.color as enum ('red');
    create function tenant.color_id(tenant.color) returns int language sql stable as 'select tenant.estimated()';
    create cast (tenant.color as int) with function tenant.color_id as implicit;
    create table tenant.colors (id int primary key);
    create table tenant.shirts (color tenant.color references tenant.colors);
    reset session authorization`;
}

async function runSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const step = orderedSteps(t);
  const { primary } = await cluster.settled();
  const traceFile = join(primary.dataDir, "../trap.trace");
  await onPrimary(cluster, "create role tenant");

  await step("is aborted if the trap appears after the trial has checked the owners", async () => {
    okValue(await post(primary, "/v1/upgrade", { to: NEW.dir }));
    // The trial's pg_upgrade creates this directory. It works on a copy, and the primary still accepts writes.
    const trialOutput = join(siblingsOf(primary.dataDir).newVersion, "pg_upgrade_output.d");
    await until(async () => await pathExists(trialOutput) || null, { what: "the trial runs pg_upgrade" });

    await onPrimary(cluster, trapSql(traceFile));

    const { steps } = await untilUpgrade(primary, "it ends", ({ stage }) => ["open", "failed"].includes(stage));
    assertEquals(await pathExists(traceFile), false);
    assertEquals(steps.at(-2)?.stage, "paused");
    assertMatch(steps.at(-1)?.text ?? "", /"tenant" owns function/);
  });

  await step("is refused before the downtime if only another role is trusted", async () => {
    await assertRefusedBeforePause(cluster, /"tenant" owns function.*--trust-owner/, { flags: "--trust-owner other" });

    assertEquals(await pathExists(traceFile), false);
  });

  await step("succeeds, and runs the trap as a superuser, if its owner is trusted", async () => {
    const output = await upgrade(cluster, { flags: "--trust-owner other,tenant" });

    assertMatch(output, /runs PostgreSQL/);
    assertEquals(await pathExists(traceFile), true);
  });
}

Deno.test(`a major upgrade with a hostile owner${LACKS_NEW}`, { ignore: LACKS_NEW !== "" }, async (t) => {
  await withPgCluster(ONE_NODE, (cluster) => runSteps(t, cluster));
});

/** A conversion from UTF8 to SJIS and back turns the yen sign into a backslash. The other case needs no conversion. */
const ENCODINGS = [{ server: "UTF8", client: "SJIS" }, { server: "LATIN1", client: "LATIN1" }];

for (const { server, client } of ENCODINGS) {
  const name = `an upgrade preserves a ${server} schema whose database sets client_encoding to ${client}`;
  Deno.test(name + LACKS_NEW, { ignore: LACKS_NEW !== "" }, async () => {
    await withPgCluster(ONE_NODE, async (cluster) => {
      await onPrimary(cluster, `create database shop encoding '${server}' locale 'C' template template0`);
      const { primary } = await cluster.settled();
      const inShop = (sql: string) => runShellOnNode(primary.agent, `pgraft ctl sql query -d shop -o csv "${sql}"`);
      await inShop("create table prices (currency text default '¥')");
      await onPrimary(cluster, `alter database shop set client_encoding = ${client}`);

      await upgrade(cluster);

      assertMatch(await inShop("insert into prices default values returning currency"), /¥/);
    });
  });
}
