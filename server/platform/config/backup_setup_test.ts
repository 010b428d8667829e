import { assertEquals, assertRejects } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { BACKUP_SETUP_FILE, type BackupSetup, cacheBackupSetup, withBackupSetup } from "./backup_setup.ts";
import { SHARED_SETTINGS, withSharedSettings } from "./shared_settings.ts";

const NONE: BackupSetup = { texts: {}, credentials: null };

Deno.test("the cluster's backup settings override a node's own, except for key files and invalid values", async () => {
  const config = await configFrom({
    args: [...MINIMAL_ARGS, "--backup-repository=/own", "--backup-keep-full=5", "--backup-key-file=/key"],
  });
  const cases: [shared: Record<string, string>, repository: string | null][] = [
    [{}, "/own"],
    [{ "backup.repository": "/set", "backup.key_file": "/other" }, "/set"],
    [{ "backup.repository": "" }, null],
    [{ "backup.repository": "exec:/bin/put" }, "/own"],
  ];

  for (const [texts, expected] of cases) {
    const { repository, keepFull, keyFile } = withSharedSettings(config, texts).backup;
    assertEquals([repository, keepFull, keyFile], [expected, 5, "/key"], JSON.stringify(texts));
  }
});

Deno.test("no shared setting is the path of a secret", () => {
  assertEquals([...SHARED_SETTINGS.values()].filter(({ definition }) => definition.isSecretPath), []);
});

Deno.test("withBackupSetup() applies the settings cached in the node's directory, unless a flag overrides them", async () => {
  const root = await Deno.makeTempDir();
  try {
    const config = await configFrom({ args: [...MINIMAL_ARGS, `--node-data-dir=${root}`, "--backup-repository=/own"] });
    assertEquals(await withBackupSetup(config), config);

    const setup = { texts: { "backup.repository": "s3://b", "backup.s3_region": "r" }, credentials: "secret" };
    await cacheBackupSetup(root, setup);
    const { backup } = await withBackupSetup(config);
    assertEquals([backup.repository, await Deno.readTextFile(backup.s3CredentialsFile ?? "")], ["s3://b", "secret"]);

    const withFlag = await withBackupSetup(
      config,
      new Map([["backup.repository", { kind: "flag", flag: "--repository" }]]),
    );
    assertEquals([withFlag.backup.repository, withFlag.backup.s3Region], ["/own", "r"]);

    // An empty setup removes the cache.
    await cacheBackupSetup(root, NONE);
    assertEquals(await listNames(root), []);

    await Deno.writeTextFile(`${root}/${BACKUP_SETUP_FILE}`, "{");
    await assertRejects(() => withBackupSetup(config), Error, "is corrupted");
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
