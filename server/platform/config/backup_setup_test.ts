import { assertEquals, assertRejects } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import {
  BACKUP_SETUP_FILE,
  backupSettingsOf,
  type BackupSetup,
  changedBackupTexts,
  keepBackupSetup,
  withBackupSetup,
} from "./backup_setup.ts";

const NONE: BackupSetup = { version: 1, given: {}, inherited: {}, credentials: null };

Deno.test("the setup wins over a node's file, and that over another member's", async () => {
  const inherited = { target: "/other", keep_full: "3" };
  const cases: [string[], Partial<BackupSetup>, [string | null, number]][] = [
    [[], {}, [null, 2]],
    [["--backup-target=/own"], { inherited }, ["/own", 2]],
    [["--backup-keep-full=5"], { inherited }, ["/other", 3]],
    [["--backup-target=/own", "--backup-keep-full=5"], { given: { target: "/set" } }, ["/set", 5]],
    [[], { inherited, given: { keep_full: "4" } }, ["/other", 4]],
    [["--backup-target=/own"], { inherited, given: { target: "" } }, [null, 2]],
    [[], { inherited: { target: "exec:/bin/put" } }, [null, 2]],
  ];
  for (const [args, setup, want] of cases) {
    const config = await configFrom({ args: [...MINIMAL_ARGS, ...args] });
    const { target, keepFull } = backupSettingsOf(config, { ...NONE, ...setup });
    assertEquals([target, keepFull], want, JSON.stringify([args, setup]));
  }
});

Deno.test("a node's paths are neither offered to the cluster nor taken from it", async () => {
  const config = await configFrom({ args: [...MINIMAL_ARGS, "--backup-key-file=/own", "--backup-keep-for=30d"] });
  assertEquals(changedBackupTexts(config), { keep_for: "30d" });
  assertEquals(backupSettingsOf(config, { ...NONE, given: { key_file: "/other" } }).keyFile, "/own");
});

Deno.test("a command finds the cluster's settings in the node's directory, and its flags win", async () => {
  const root = await Deno.makeTempDir();
  try {
    const config = await configFrom({ args: [...MINIMAL_ARGS, `--node-data-dir=${root}`, "--backup-target=/own"] });
    assertEquals(await withBackupSetup(config), config);
    const setup = { ...NONE, given: { target: "s3://b", s3_region: "r" }, credentials: "secret" };
    await keepBackupSetup(root, setup);
    const { backup } = await withBackupSetup(config);
    assertEquals([backup.target, await Deno.readTextFile(backup.s3CredentialsFile ?? "")], ["s3://b", "secret"]);
    const flagged = await withBackupSetup(config, new Map([["backup.target", { kind: "flag", flag: "--target" }]]));
    assertEquals([flagged.backup.target, flagged.backup.s3Region], ["/own", "r"]);
    await keepBackupSetup(root, NONE);
    assertEquals(await listNames(root), [BACKUP_SETUP_FILE]);
    await Deno.writeTextFile(`${root}/${BACKUP_SETUP_FILE}`, "{");
    await assertRejects(() => withBackupSetup(config), Error, "is damaged");
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
