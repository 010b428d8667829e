import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  flagsOfNode,
  makeTestTarget,
  onPrimary,
  startWithNodeFlags,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";

Deno.test("what PostgreSQL does to the files of a whole database is not lost silently", async (t) => {
  await using target = await makeTestTarget();
  const flags = { ...target.encryptedFlags, "backup-test-interval": "0", "backup-max-rate": "8MB" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    const space = join(target.root, "space");
    await Deno.mkdir(space);
    await giveToNodes(space);
    await onPrimary(
      cluster,
      `create tablespace space location '${space}'`,
      "create database shop",
      "create database model",
    );

    const backUpDuring = async (...statements: string[]): ReturnType<typeof tryCtl> => {
      const made = tryCtl(cluster, "backup create --full -t 200");
      await untilBackups(cluster, "it copies", ({ jobs }) => JSON.stringify(jobs).includes("Copying"));
      await onPrimary(cluster, ...statements);
      return await made;
    };
    const version = Number(await onPrimary(cluster, "show server_version_num"));
    const copy = (name: string): string =>
      `create database ${name} template model${version < 150_000 ? "" : " strategy file_copy"}`;

    await t.step("a backup fails if a database moves to another tablespace meanwhile, and back", async () => {
      const moves = ["space", "pg_default"].map((name) => `alter database shop set tablespace ${name}`);
      assertMatch((await backUpDuring(...moves)).err, /was moved to another tablespace/);
    });
    await t.step("a backup succeeds if a template is only copied meanwhile", async () => {
      const { code, err } = await backUpDuring(copy("first"), "create table other as select 1");
      assertEquals(code, 0, err);
    });
    await t.step("a backup fails if the template of a copy is dropped meanwhile", async () => {
      const { err } = await backUpDuring(copy("second"), "drop database model");
      assertMatch(err, /template, and then changed or dropped/);
    });
    await t.step("a restore to the middle of DROP DATABASE says that the database is lost", async () => {
      // Its first step, which no rollback undoes.
      await onPrimary(cluster, "update pg_database set datconnlimit = -2 where datname = 'shop'");
      await untilRestorable(cluster);
      await using preview = startWithNodeFlags(flagsOfNode(primary), "pgraft restore --preview --to latest");
      await until(() => /psql -h/.exec(preview.output()), { what: "the preview is open", timeoutMs: BACKUP_WAIT_MS });
      assertMatch(preview.output(), /Warning: DROP DATABASE was in progress for shop/);
    });
  });
});
