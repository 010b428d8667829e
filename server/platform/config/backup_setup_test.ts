// Tests how the cluster's "shared" backup settings override a node's own. A node caches them with their credentials, as
// its "backup setup", in its data directory.

import { assertEquals, assertRejects } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { BACKUP_SETUP_FILE, cacheBackupSetup, withBackupSetup } from "./backup_setup.ts";
import type { NodeConfig } from "./node_config.ts";
import { SHARED_SETTINGS, withSharedSettings } from "./shared_settings.ts";

const OWN = await configFrom({
  args: [...MINIMAL_ARGS, "--backup-repository=/own", "--backup-keep-full=5", "--backup-key-file=/key"],
});

Deno.test("a node keeps its own backup settings if none are shared", () => {
  const { backup } = withSharedSettings(OWN, {});

  assertEquals(backup.repository, "/own");
  assertEquals(backup.keepFull, 5);
  assertEquals(backup.keyFile, "/key");
});

Deno.test("a shared repository overrides the node's own, but a shared key file does not", () => {
  // The path of a secret is never shared.
  const { backup } = withSharedSettings(OWN, { "backup.repository": "/set", "backup.key_file": "/other" });

  assertEquals(backup.repository, "/set");
  assertEquals(backup.keepFull, 5);
  assertEquals(backup.keyFile, "/key");
});

Deno.test("an empty shared repository unsets the node's own", () => {
  const { backup } = withSharedSettings(OWN, { "backup.repository": "" });

  assertEquals(backup.repository, null);
  assertEquals(backup.keepFull, 5);
  assertEquals(backup.keyFile, "/key");
});

Deno.test("an invalid shared repository is ignored", () => {
  // A repository must be a path, an S3 bucket or an rclone remote, never a command.
  const { backup } = withSharedSettings(OWN, { "backup.repository": "exec:/bin/put" });

  assertEquals(backup.repository, "/own");
  assertEquals(backup.keepFull, 5);
  assertEquals(backup.keyFile, "/key");
});

Deno.test("no shared setting is the path of a secret", () => {
  const secretPaths = [...SHARED_SETTINGS.values()].filter(({ definition }) => definition.isSecretPath);

  assertEquals(secretPaths, []);
});

const SETUP = { texts: { "backup.repository": "s3://b", "backup.s3_region": "r" }, credentials: "secret" };

/** Runs a test with a node whose own repository is /own, and whose data directory is empty. */
async function withDataDirectory(run: (config: NodeConfig, directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir();
  const args = [...MINIMAL_ARGS, `--node-data-dir=${directory}`, "--backup-repository=/own"];
  try {
    await run(await configFrom({ args }), directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("withBackupSetup() changes nothing without a cache", () =>
  withDataDirectory(async (config) => {
    assertEquals(await withBackupSetup(config), config);
  }));

Deno.test("withBackupSetup() applies the cached setup", () =>
  withDataDirectory(async (config, directory) => {
    await cacheBackupSetup(directory, SETUP);

    const { backup } = await withBackupSetup(config);

    assertEquals(backup.repository, "s3://b");
    assertEquals(await Deno.readTextFile(backup.s3CredentialsFile ?? ""), "secret");
  }));

Deno.test("withBackupSetup() skips only the cached setting that a flag overrides", () =>
  withDataDirectory(async (config, directory) => {
    await cacheBackupSetup(directory, SETUP);
    const origins = new Map([["backup.repository", { kind: "flag", flag: "--repository" } as const]]);

    const { backup } = await withBackupSetup(config, origins);

    assertEquals(backup.repository, "/own");
    assertEquals(backup.s3Region, "r");
  }));

Deno.test("withBackupSetup() rejects a corrupted cache", () =>
  withDataDirectory(async (config, directory) => {
    await Deno.writeTextFile(`${directory}/${BACKUP_SETUP_FILE}`, "{");

    await assertRejects(() => withBackupSetup(config), Error, "is corrupted");
  }));

Deno.test("cacheBackupSetup() removes the cache if the setup is empty", () =>
  withDataDirectory(async (_config, directory) => {
    await cacheBackupSetup(directory, SETUP);

    await cacheBackupSetup(directory, { texts: {}, credentials: null });

    assertEquals(await listNames(directory), []);
  }));
