/**
 * Tests the statements that copy or delete a whole database's files without logging their contents in the WAL. A
 * backup that such a statement could have corrupted must fail. The steps share one cluster and run in order.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import type { CliResult } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  startWithNodeFlags,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { createNodeDirectory, NO_SCHEDULED_VERIFY } from "./support.ts";

/** Keeps a backup copying files for long enough to run statements meanwhile. */
const SLOW_BACKUPS = { "backup-max-rate": "8MB" };
/** In the format of `server_version_num`. */
const POSTGRES_15 = 150_000;

/** Starts a full backup, runs the statements while it copies files, and returns the backup command's result. */
async function backUpDuring(cluster: PgCluster, ...statements: string[]): Promise<CliResult> {
  const backup = tryCtl(cluster, "backup create --full -t 200");
  await untilBackups(cluster, "the backup is copying files", ({ jobs }) => JSON.stringify(jobs).includes("Copying"));
  await onPrimary(cluster, ...statements);
  return await backup;
}

Deno.test("database-level file operations never corrupt a backup silently", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY, ...SLOW_BACKUPS };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    const tablespaceDir = await createNodeDirectory(join(repository.root, "space"));
    await onPrimary(
      cluster,
      `create tablespace space location '${tablespaceDir}'`,
      "create database shop",
      "create database model",
    );
    // Before PostgreSQL 15, CREATE DATABASE always copies the template's files.
    const version = Number(await onPrimary(cluster, "show server_version_num"));
    const byFileCopy = version < POSTGRES_15 ? "" : "strategy file_copy";

    await t.step("a backup fails if a database moves to another tablespace and back during it", async () => {
      const { err } = await backUpDuring(
        cluster,
        "alter database shop set tablespace space",
        "alter database shop set tablespace pg_default",
      );

      assertMatch(err, /was moved to another tablespace/);
    });

    await t.step("a backup succeeds if a template is copied but stays unchanged during it", async () => {
      const { code, err } = await backUpDuring(
        cluster,
        `create database first template model ${byFileCopy}`,
        "create table other as select 1",
      );

      assertEquals(code, 0, err);
    });

    await t.step("a backup fails if a template is copied and then dropped during it", async () => {
      const { err } = await backUpDuring(
        cluster,
        `create database second template model ${byFileCopy}`,
        "drop database model",
      );

      assertMatch(err, /template, and then changed or dropped/);
    });

    await t.step("a restore to the middle of DROP DATABASE warns that the database is lost", async () => {
      // DROP DATABASE first marks the database as invalid in this way, and no rollback undoes that.
      await onPrimary(cluster, "update pg_database set datconnlimit = -2 where datname = 'shop'");
      await untilRestorable(cluster);

      await using restore = startWithNodeFlags(flagsOfNode(primary), "pgraft restore --preview --to latest");
      await until(() => /psql -h/.exec(restore.output()), { what: "the preview is open", timeoutMs: BACKUP_WAIT_MS });

      assertMatch(restore.output(), /Warning: DROP DATABASE was in progress for shop/);
    });
  });
});
