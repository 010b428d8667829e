import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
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
import { withPgCluster } from "../../kits/postgres/mod.ts";

Deno.test("database-level file operations never corrupt a backup silently", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.encryptedFlags, "backup-test-interval": "0", "backup-max-rate": "8MB" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);

    const space = join(repository.root, "space");
    await Deno.mkdir(space);
    await chownToNodeUser(space);
    await onPrimary(
      cluster,
      `create tablespace space location '${space}'`,
      "create database shop",
      "create database model",
    );

    /** Starts a full backup, runs the statements while it copies files, and returns its result. */
    const backUpDuring = async (...statements: string[]): ReturnType<typeof tryCtl> => {
      const backup = tryCtl(cluster, "backup create --full -t 200");
      await untilBackups(
        cluster,
        "the backup is copying files",
        ({ jobs }) => JSON.stringify(jobs).includes("Copying"),
      );
      await onPrimary(cluster, ...statements);
      return await backup;
    };
    const version = Number(await onPrimary(cluster, "show server_version_num"));
    const copyTemplate = (name: string): string =>
      `create database ${name} template model${version < 150_000 ? "" : " strategy file_copy"}`;

    await t.step("a backup fails if a database moves to another tablespace and back during it", async () => {
      const moves = ["space", "pg_default"].map((name) => `alter database shop set tablespace ${name}`);
      assertMatch((await backUpDuring(...moves)).err, /was moved to another tablespace/);
    });

    await t.step("a backup succeeds if a template is only copied during it", async () => {
      const { code, err } = await backUpDuring(copyTemplate("first"), "create table other as select 1");
      assertEquals(code, 0, err);
    });

    await t.step("a backup fails if a template is copied and then dropped during it", async () => {
      const { err } = await backUpDuring(copyTemplate("second"), "drop database model");
      assertMatch(err, /template, and then changed or dropped/);
    });

    await t.step("a restore to the middle of DROP DATABASE warns that the database is lost", async () => {
      // DROP DATABASE first marks the database as invalid in this way, and no rollback undoes that.
      await onPrimary(cluster, "update pg_database set datconnlimit = -2 where datname = 'shop'");
      await untilRestorable(cluster);

      await using preview = startWithNodeFlags(flagsOfNode(primary), "pgraft restore --preview --to latest");
      await until(() => /psql -h/.exec(preview.output()), { what: "the preview is open", timeoutMs: BACKUP_WAIT_MS });
      assertMatch(preview.output(), /Warning: DROP DATABASE was in progress for shop/);
    });
  });
});
