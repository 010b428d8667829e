/**
 * Tests off-site copies of a repository, made with the rclone command of docs/operate/backup-copies.md while a ledger
 * keeps writing.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { chownToNodeUser, runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  listWalKeys,
  runBackupCtl,
  runWithNodeFlags,
  startWithNodeFlags,
  type TestRepository,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type Ledger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { connectPostgres } from "../../kits/postgres/wire.ts";
import { needing } from "../../kits/programs.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const OFFERS_ALLOW_SHORT = /--allow-short/;

/** A date is truncated to the millisecond, and the ledger's clock is read separately. */
const CLOCK_SLACK_MS = 5;

interface Scene {
  readonly cluster: PgCluster;
  readonly ledger: Ledger;
  readonly repository: TestRepository;
  /** The directory behind the remote `vault`. */
  readonly vault: string;
}

/** Defines the remote `vault` for a command line. */
function remoteOf({ vault }: Scene): string {
  return `export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_VAULT_TYPE=alias RCLONE_CONFIG_VAULT_REMOTE=${vault}`;
}

/** Runs the guide's command. `variables` are further options of rclone. */
function copyOffsite(scene: Scene, variables = "", source = scene.repository.path): Promise<string> {
  const script = docBlock("docs/operate/backup-copies.md#offsite-copy", {
    "sudo -u postgres ": "",
    "/mnt/backups/shop": source,
  });
  return runAsNodeUser("sh", "-ec", `${remoteOf(scene)} ${variables}\n${script}`);
}

/**
 * Restores from the copy, and asserts that it has every row acknowledged before the time that the restore prints.
 * `atMs` is that time, or null if the restore was refused.
 */
async function restore(
  { cluster, ledger, vault }: Scene,
  options = "",
): Promise<{ readonly atMs: number | null; readonly output: string }> {
  const line = `pgraft restore --preview --to latest --repository ${vault}/backups/shop ${options}`;
  await using process = startWithNodeFlags(flagsOfNode(cluster.node(1)), line);
  const address = (): RegExpExecArray | null => /psql -h (\S+) -p (\d+) /.exec(process.output());
  await until(() => address() ?? process.status(), { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
  const output = process.output();
  const [, socketDir, port] = address() ?? [];
  if (socketDir === undefined) {
    assertMatch(output, /is missing|is corrupted|no completed backup|contains no pgraft archive/);
    return { atMs: null, output };
  }

  using session = await connectPostgres({ address: { socket: join(socketDir, `.s.PGSQL.${port}`) } });
  const restored = new Set((await session.query("select writer || '.' || number from ledger")).rows.flat());
  const pattern = OFFERS_ALLOW_SHORT.test(options)
    ? /with (?:the last commit at|all commits up to) (\S+Z)/
    : /with WAL up to (\S+Z)/;
  const atMs = Date.parse(present(pattern.exec(output)?.[1], "the restored time"));

  // The ledger's times are on the clock of `performance.now()`.
  const limitMs = atMs - (Date.now() - performance.now()) - CLOCK_SLACK_MS;
  const promised = ledger.rows().filter(({ outcome, endMs }) => outcome === "acknowledged" && endMs < limitMs);
  assert(promised.length > 0);
  assertEquals(promised.filter(({ writer, number }) => !restored.has(`${writer}.${number}`)), []);

  process.signal("SIGINT");
  await process.ended;
  return { atMs, output };
}

/** Options that make rclone give up after one megabyte. */
const INTERRUPTED = "RCLONE_MAX_TRANSFER=1M RCLONE_RETRIES=1";

async function refusesInterruptedFirstCopy(scene: Scene): Promise<void> {
  await assertRejects(() => copyOffsite(scene, INTERRUPTED));
  assertEquals((await restore(scene)).atMs, null);
}

async function restoresCompleteCopy(scene: Scene): Promise<void> {
  const startedAtMs = Date.now();
  await scene.ledger.untilAcknowledged(1);
  await untilRestorable(scene.cluster);

  await copyOffsite(scene);
  const { atMs, output } = await restore(scene);
  assert(atMs !== null && atMs >= startedAtMs, output);

  const list = docBlock("docs/operate/backup-copies.md#offsite-list", {
    "pgraft": `${remoteOf(scene)}; exec "$@"`,
    "/media/safe/backup_keys": scene.repository.keyFile,
  });
  assertMatch(await runWithNodeFlags(flagsOfNode(scene.cluster.node(1)), list), BACKUP.fullListed);
}

/** Asserts that the copy restores, if necessary with `--allow-short` and from an older backup. */
async function assertRestoresAtLeastShort(scene: Scene): Promise<void> {
  const first = await restore(scene);
  if (first.atMs !== null) return;
  const older = /--from [\d-]+/.exec(first.output)?.[0] ?? "";
  const { atMs, output } = await restore(scene, `--allow-short ${older}`);
  assert(atMs !== null, output);
}

async function restoresCopiesTakenDuringChanges(scene: Scene): Promise<void> {
  const { cluster } = scene;
  for (const change of ["backup create --full", "switchover --yes", "backup create --full"]) {
    // A single attempt may fail on an object that has just expired.
    const copying = Promise.allSettled([
      copyOffsite(scene, "RCLONE_BWLIMIT=2M RCLONE_CHECKERS=1 RCLONE_TRANSFERS=1 RCLONE_RETRIES=1"),
    ]);
    await untilRestorable(cluster);
    await runCtl(cluster, change);
    await copying;
    await assertRestoresAtLeastShort(scene);
  }
}

async function restoresInterruptedUpdate(scene: Scene): Promise<void> {
  await copyOffsite(scene);
  await untilRestorable(scene.cluster);
  await runBackupCtl(scene.cluster, "create --full");

  await assertRejects(() => copyOffsite(scene, INTERRUPTED));
  await assertRestoresAtLeastShort(scene);
}

async function namesTruncatedWal(scene: Scene): Promise<void> {
  const { id } = present((await untilRestorable(scene.cluster)).archive, "an archive");
  await untilRestorable(scene.cluster);
  await copyOffsite(scene);

  const folder = join(scene.vault, "backups/shop", id);
  await Deno.truncate(join(folder, present((await listWalKeys(folder)).at(-1), "a WAL object")), 10);

  assertMatch((await restore(scene)).output, OFFERS_ALLOW_SHORT);
  assert((await restore(scene, "--allow-short")).atMs !== null);

  await copyOffsite(scene);
  assert((await restore(scene)).atMs !== null);
}

async function keepsCopyOfUnmountedDirectory(scene: Scene): Promise<void> {
  const empty = join(scene.repository.root, "unmounted");
  await Deno.mkdir(empty);
  await assertRejects(() => copyOffsite(scene, "", empty));
  assert((await listNames(join(scene.vault, "backups/shop/archives"))).length > 0);
}

Deno.test(
  needing("an off-site copy restores to the time that it prints, or reports what is missing", "rclone"),
  async (t) => {
    await using repository = await createTestRepository();
    const vault = join(repository.root, "vault");
    await Deno.mkdir(vault);
    await chownToNodeUser(vault);
    const flags = {
      ...LONG_TIMEOUT_FLAGS,
      ...repository.encryptedFlags,
      "backup-test-interval": "0",
      "backup-keep-for": "0",
    };
    await withPgCluster({ size: 2, flags }, async (cluster) => {
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 100 });
      await untilRestorable(cluster);
      const scene = { cluster, ledger, repository, vault };
      await runSteps(t, cluster, [
        ["a restore from an interrupted first copy is refused", () => refusesInterruptedFirstCopy(scene)],
        ["a complete copy has everything archived before it began", () => restoresCompleteCopy(scene)],
        [
          "copies taken during backups, expiry and a switchover are restorable",
          () => restoresCopiesTakenDuringChanges(scene),
        ],
        ["a copy is restorable after an interrupted update", () => restoresInterruptedUpdate(scene)],
        ["a truncated WAL object is reported, and the next copy replaces it", () => namesTruncatedWal(scene)],
        ["an unmounted directory does not empty the copy", () => keepsCopyOfUnmountedDirectory(scene)],
      ]);
    });
  },
);
