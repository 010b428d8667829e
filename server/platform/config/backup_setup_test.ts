import { assertEquals, assertRejects } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { BACKUP_SETUP_FILE, type BackupSetup, cacheBackupSetup, withBackupSetup } from "./backup_setup.ts";
import { SHARED_SETTINGS, withSharedSettings } from "./shared_settings.ts";

const NONE: BackupSetup = { texts: {}, credentials: null };

Deno.test("the cluster's backup settings win over a node's file, but for its paths", async () => {
  const config = await configFrom({
    args: [...MINIMAL_ARGS, "--backup-repository=/own", "--backup-keep-full=5", "--backup-key-file=/key"],
  });
  const cases: [Record<string, string>, string | null][] = [
    [{}, "/own"],
    [{ "backup.repository": "/set", "backup.key_file": "/other" }, "/set"],
    [{ "backup.repository": "" }, null],
    [{ "backup.repository": "exec:/bin/put" }, "/own"],
  ];
  for (const [texts, want] of cases) {
    const { repository, keepFull, keyFile } = withSharedSettings(config, texts).backup;
    assertEquals([repository, keepFull, keyFile], [want, 5, "/key"], JSON.stringify(texts));
  }
});

Deno.test("no setting of the cluster leads to a secret", () => {
  assertEquals([...SHARED_SETTINGS.values()].filter(({ definition }) => definition.isSecretPath), []);
});

Deno.test("a command finds the cluster's settings in the node's directory, and its flags win", async () => {
  const root = await Deno.makeTempDir();
  try {
    const config = await configFrom({ args: [...MINIMAL_ARGS, `--node-data-dir=${root}`, "--backup-repository=/own"] });
    assertEquals(await withBackupSetup(config), config);
    const setup = { texts: { "backup.repository": "s3://b", "backup.s3_region": "r" }, credentials: "secret" };
    await cacheBackupSetup(root, setup);
    const { backup } = await withBackupSetup(config);
    assertEquals([backup.repository, await Deno.readTextFile(backup.s3CredentialsFile ?? "")], ["s3://b", "secret"]);
    const flagged = await withBackupSetup(
      config,
      new Map([["backup.repository", { kind: "flag", flag: "--repository" }]]),
    );
    assertEquals([flagged.backup.repository, flagged.backup.s3Region], ["/own", "r"]);
    await cacheBackupSetup(root, NONE);
    assertEquals(await listNames(root), []);
    await Deno.writeTextFile(`${root}/${BACKUP_SETUP_FILE}`, "{");
    await assertRejects(() => withBackupSetup(config), Error, "is corrupted");
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
