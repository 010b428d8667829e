/**
 * pg_upgrade restores each schema as a superuser, and PostgreSQL then evaluates some of its owner's code. These tests
 * check that a major upgrade from OLD to NEW allows that only for the roles that the operator trusts.
 *
 * The role `tenant` is not a superuser. Its function `trap()` creates a file on the server, which only a superuser can.
 * The steps share a single node, and run in order.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { siblingsOf } from "../../../pg/instance/mod.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { LACKS_NEW, NEW, OLD, untilUpgrade, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { assertRefusedBeforePause, upgrade } from "./upgrade_command.ts";

const ONE_NODE = { size: 1, flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS };

function createTrapSql(traceFile: string): string {
  return `create function tenant.trap() returns boolean language plpgsql as $$ begin
    copy (select) to '${traceFile}';
    return true;
  exception when insufficient_privilege then return true;
  end $$`;
}

/** PostgreSQL evaluates the immutable call when it creates the table. */
const TRAPPED_PARTITION_KEY = `
  create function tenant.constant() returns boolean language plpgsql immutable as 'begin return tenant.trap(); end';
  create table tenant.events (id int) partition by list ((id > 0 and tenant.constant()))`;

/** PostgreSQL checks the domain's constraint when it parses the array. */
const TRAPPED_DOMAIN = `
  create domain tenant.checked as int check (tenant.trap());
  create view tenant.constants as select '{1}'::tenant.checked[]`;

async function asTenant(cluster: PgCluster, sql: string): Promise<void> {
  await onPrimary(cluster, `set session authorization tenant; ${sql}; reset session authorization`);
}

Deno.test(
  `a major upgrade with a hostile owner${LACKS_NEW}`,
  { ignore: LACKS_NEW !== "" },
  (t) =>
    withPgCluster(ONE_NODE, async (cluster) => {
      const step = orderedSteps(t);
      const { primary } = await cluster.settled();
      const traceFile = join(primary.dataDir, "../trap.trace");
      await onPrimary(cluster, "create role tenant; create schema tenant authorization tenant");
      await asTenant(cluster, createTrapSql(traceFile));

      await step("is refused for a domain's constraint", async () => {
        await asTenant(cluster, TRAPPED_DOMAIN);

        await assertRefusedBeforePause(cluster, /"tenant" owns type tenant\.checked.*--trust-owner/);

        assertEquals(await pathExists(traceFile), false);
        await asTenant(cluster, "drop domain tenant.checked cascade");
      });

      await step("is aborted for an immutable function that is created after the trial has checked", async () => {
        okValue(await post(primary, "/v1/upgrade", { to: NEW.dir }));
        // The trial's pg_upgrade creates this directory. It works on a copy, and the primary still accepts writes.
        const trialOutput = join(siblingsOf(primary.dataDir).newVersion, "pg_upgrade_output.d");
        await until(async () => await pathExists(trialOutput) || null, { what: "the trial runs pg_upgrade" });

        await asTenant(cluster, TRAPPED_PARTITION_KEY);

        const ended = await untilUpgrade(primary, "it ends", ({ stage }) => ["open", "failed"].includes(stage));
        assertEquals(await pathExists(traceFile), false);
        assertEquals(ended.steps.at(-2)?.stage, "paused");
        assertMatch(ended.steps.at(-1)?.text ?? "", /"tenant" owns function tenant\.constant/);
      });

      await step("is refused if only another role is trusted", async () => {
        await assertRefusedBeforePause(cluster, /"tenant" owns function/, { flags: "--trust-owner other" });

        assertEquals(await pathExists(traceFile), false);
      });

      await step("succeeds, and runs the owner's code as a superuser, if the owner is trusted", async () => {
        const output = await upgrade(cluster, { flags: "--trust-owner other,tenant" });

        assertMatch(output, /runs PostgreSQL/);
        assertEquals(await pathExists(traceFile), true);
      });
    }),
);
