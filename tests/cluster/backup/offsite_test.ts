import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { giveToNodes, runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  flagsOfNode,
  listWalKeys,
  makeTestTarget,
  runBackupCtl,
  runWithNodeFlags,
  startWithNodeFlags,
  type TestTarget,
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
  readonly target: TestTarget;
  /** The directory behind the remote `vault`. */
  readonly vault: string;
}

/** Defines the remote `vault` for a command line. */
function remoteOf({ vault }: Scene): string {
  return `export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_VAULT_TYPE=alias RCLONE_CONFIG_VAULT_REMOTE=${vault}`;
}

/** Runs the guide's command. `variables` are further options of rclone. */
function copy(scene: Scene, variables = "", source = scene.target.path): Promise<string> {
  const script = docBlock("docs/operate/backup-copies.md#offsite-copy", {
    "sudo -u postgres ": "",
    "/mnt/backups/shop": source,
  });
  return runAsNodeUser("sh", "-ec", `${remoteOf(scene)} ${variables}\n${script}`);
}

/** Restores from the copy, and checks the rows against the time that it prints. Returns that time, or the refusal. */
async function restore(
  { cluster, ledger, vault }: Scene,
  options = "",
): Promise<{ readonly atMs: number | null; readonly said: string }> {
  const line = `pgraft restore --preview --to latest --repository ${vault}/backups/shop ${options}`;
  await using process = startWithNodeFlags(flagsOfNode(cluster.node(1)), line);
  const address = (): RegExpExecArray | null => /psql -h (\S+) -p (\d+) /.exec(process.output());
  await until(() => address() ?? process.status(), { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
  const [said, [, socketDir, port] = []] = [process.output(), address() ?? []];
  if (socketDir === undefined) {
    assertMatch(said, /is missing|is corrupted|no completed backup|contains no pgraft archive/);
    return { atMs: null, said };
  }

  using session = await connectPostgres({ place: { socket: join(socketDir, `.s.PGSQL.${port}`) } });
  const found = new Set((await session.query("select writer || '.' || number from ledger")).rows.flat());
  const pattern = OFFERS_ALLOW_SHORT.test(options)
    ? /with (?:the last commit at|all commits up to) (\S+Z)/
    : /with WAL up to (\S+Z)/;
  const atMs = Date.parse(present(pattern.exec(said)?.[1], "the restored time"));
  const limitMs = atMs - (Date.now() - performance.now()) - CLOCK_SLACK_MS;
  const promised = ledger.rows().filter(({ outcome, endMs }) => outcome === "acknowledged" && endMs < limitMs);
  assert(promised.length > 0);
  assertEquals(promised.filter(({ writer, number }) => !found.has(`${writer}.${number}`)), []);
  process.signal("SIGINT");
  await process.ended;
  return { atMs, said };
}

async function refusesInterruptedFirstCopy(scene: Scene): Promise<void> {
  await assertRejects(() => copy(scene, "RCLONE_MAX_TRANSFER=1M RCLONE_RETRIES=1"));
  assertEquals((await restore(scene)).atMs, null);
}

async function restoresCompleteCopy(scene: Scene): Promise<void> {
  const startedAtMs = Date.now();
  await scene.ledger.untilAcknowledged(1);
  await untilRestorable(scene.cluster);
  await copy(scene);
  const { atMs, said } = await restore(scene);
  assert(atMs !== null && atMs >= startedAtMs, said);
  const list = docBlock("docs/operate/backup-copies.md#offsite-list", {
    "pgraft": `${remoteOf(scene)}; exec "$@"`,
    "/media/safe/backup_keys": scene.target.keyFile,
  });
  assertMatch(await runWithNodeFlags(flagsOfNode(scene.cluster.node(1)), list), BACKUP.fullListed);
}

async function assertRestoresAtLeastShort(scene: Scene): Promise<void> {
  const first = await restore(scene);
  if (first.atMs !== null) return;
  const older = /--from [\d-]+/.exec(first.said)?.[0] ?? "";
  const { atMs, said } = await restore(scene, `--allow-short ${older}`);
  assert(atMs !== null, said);
}

async function restoresCopiesTakenDuringChanges(scene: Scene): Promise<void> {
  const { cluster } = scene;
  for (const change of ["backup create --full", "switchover --yes", "backup create --full"]) {
    // A single attempt may fail on an object that has just expired.
    const copying = Promise.allSettled([
      copy(scene, "RCLONE_BWLIMIT=2M RCLONE_CHECKERS=1 RCLONE_TRANSFERS=1 RCLONE_RETRIES=1"),
    ]);
    await untilRestorable(cluster);
    await runCtl(cluster, change);
    await copying;
    await assertRestoresAtLeastShort(scene);
  }
}

async function restoresInterruptedUpdate(scene: Scene): Promise<void> {
  await copy(scene);
  await untilRestorable(scene.cluster);
  await runBackupCtl(scene.cluster, "create --full");
  await assertRejects(() => copy(scene, "RCLONE_MAX_TRANSFER=1M RCLONE_RETRIES=1"));
  await assertRestoresAtLeastShort(scene);
}

async function namesTruncatedWal(scene: Scene): Promise<void> {
  const { id } = present((await untilRestorable(scene.cluster)).archive, "an archive");
  await untilRestorable(scene.cluster);
  await copy(scene);
  const folder = join(scene.vault, "backups/shop", id);
  await Deno.truncate(join(folder, present((await listWalKeys(folder)).at(-1), "a WAL object")), 10);
  assertMatch((await restore(scene)).said, OFFERS_ALLOW_SHORT);
  assert((await restore(scene, "--allow-short")).atMs !== null);
  await copy(scene);
  assert((await restore(scene)).atMs !== null);
}

async function keepsCopyOfUnmountedDirectory(scene: Scene): Promise<void> {
  const empty = join(scene.target.root, "unmounted");
  await Deno.mkdir(empty);
  await assertRejects(() => copy(scene, "", empty));
  assert((await listNames(join(scene.vault, "backups/shop/archives"))).length > 0);
}

Deno.test(
  needing("an off-site copy restores to the time that it prints, or says what it lacks", "rclone"),
  async (t) => {
    await using target = await makeTestTarget();
    const vault = join(target.root, "vault");
    await Deno.mkdir(vault);
    await giveToNodes(vault);
    const flags = {
      ...LONG_TIMEOUT_FLAGS,
      ...target.encryptedFlags,
      "backup-test-interval": "0",
      "backup-keep-for": "0",
    };
    await withPgCluster({ size: 2, flags }, async (cluster) => {
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 100 });
      await untilRestorable(cluster);
      const scene = { cluster, ledger, target, vault };
      await runSteps(t, cluster, [
        ["an interrupted first copy says what it lacks", () => refusesInterruptedFirstCopy(scene)],
        ["a complete copy has all that was archived before it began", () => restoresCompleteCopy(scene)],
        ["copies taken during backups, expiry and a switchover restore", () => restoresCopiesTakenDuringChanges(scene)],
        ["an interrupted update of the copy restores", () => restoresInterruptedUpdate(scene)],
        ["a partly copied WAL object is named, and the next run replaces it", () => namesTruncatedWal(scene)],
        ["an unmounted directory does not empty the copy", () => keepsCopyOfUnmountedDirectory(scene)],
      ]);
    });
  },
);
