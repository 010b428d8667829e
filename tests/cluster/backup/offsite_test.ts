/**
 * Tests off-site copies of a repository, made with the rclone command of docs/operate/backup-copies.md. A restore from
 * a copy must either have every commit up to the time that it prints, or refuse and say what is missing.
 *
 * The steps run in order, and each updates the same copy. Meanwhile a ledger keeps inserting numbered rows, and
 * remembers when each was acknowledged. `--allow-short` lets a restore end where the usable WAL does.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `docBlock()` returns a command from the documentation, with some words replaced.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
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
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { connectPostgres, type WireConnection } from "../../kits/postgres/wire.ts";
import { needing } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { createNodeDirectory, NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

/** A date is truncated to the millisecond, and the ledger's clock is read separately. */
const CLOCK_SLACK_MS = 5;
/** Options that make rclone give up after one megabyte. */
const INTERRUPTED = "RCLONE_MAX_TRANSFER=1M RCLONE_RETRIES=1";
/** Options that make rclone slow enough for the repository to change while it copies. */
const SLOW = "RCLONE_BWLIMIT=2M RCLONE_CHECKERS=1 RCLONE_TRANSFERS=1 RCLONE_RETRIES=1";

interface Fixture {
  readonly cluster: PgCluster;
  readonly ledger: Ledger;
  readonly repository: TestRepository;
  /** The directory behind the rclone remote `vault`. The copy is in its `backups/shop`. */
  readonly vault: string;
}

Deno.test(needing("off-site copies of a repository", "rclone"), async (t) => {
  await using repository = await createTestRepository();
  const vault = await createNodeDirectory(join(repository.root, "vault"));
  // With no minimum age, only the default of two full backups is kept, so a third makes the oldest expire.
  const expireEarly = { "backup-keep-for": "0" };
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY, ...expireEarly };
  await withPgCluster({ size: 2, flags }, async (cluster) => {
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 100 });
    await untilRestorable(cluster);
    const fixture = { cluster, ledger, repository, vault };

    await runFirstCopySteps(t, fixture);
    await runUpdateSteps(t, fixture);
    await runDamageSteps(t, fixture);
  });
});

/** Returns the shell command that defines the remote `vault`. */
function defineRemote({ vault }: Fixture): string {
  return `export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_VAULT_TYPE=alias RCLONE_CONFIG_VAULT_REMOTE=${vault}`;
}

/** Creates or updates the copy with the guide's command. Rejects if rclone fails. */
function copyOffsite(fixture: Fixture, { rcloneOptions = "", source = fixture.repository.path } = {}): Promise<string> {
  const script = docBlock("docs/operate/backup-copies.md#offsite-copy", {
    "sudo -u postgres ": "",
    "/mnt/backups/shop": source,
  });
  return runAsNodeUser("sh", "-ec", `${defineRemote(fixture)} ${rcloneOptions}\n${script}`);
}

/** Runs a `ctl` command while a slow copy runs. That copy may fail, on an object that has just expired. */
async function copyOffsiteDuring(fixture: Fixture, ctlCommand: string): Promise<void> {
  const copying = Promise.allSettled([copyOffsite(fixture, { rcloneOptions: SLOW })]);
  await untilRestorable(fixture.cluster);
  await runCtl(fixture.cluster, ctlCommand);
  await copying;
}

/** Asserts that a restored server has every row that was acknowledged before a time of the wall clock. */
async function assertHasRowsUpTo(session: WireConnection, ledger: Ledger, timeMs: number): Promise<void> {
  const restored = new Set((await session.query("select writer || '.' || number from ledger")).rows.flat());
  // The ledger's times are on the clock of `performance.now()`.
  const limitMs = timeMs - (Date.now() - performance.now()) - CLOCK_SLACK_MS;
  const expected = ledger.rows().filter(({ outcome, endMs }) => outcome === "acknowledged" && endMs < limitMs);
  assertGreater(expected.length, 0);
  assertEquals(expected.filter(({ writer, number }) => !restored.has(`${writer}.${number}`)), []);
}

interface RestoreResult {
  readonly isRefused: boolean;
  /** The time up to which the restore says that it has all commits, or NaN if it was refused. */
  readonly restoredToMs: number;
  readonly output: string;
}

/** Restores from the copy, and asserts what the opening comment says of every restore. */
async function restoreFromCopy({ cluster, ledger, vault }: Fixture, flags = ""): Promise<RestoreResult> {
  const command = `pgraft restore --preview --to latest --repository ${vault}/backups/shop ${flags}`;
  await using process = startWithNodeFlags(flagsOfNode(cluster.node(1)), command);
  const findAddress = (): RegExpExecArray | null => /psql -h (\S+) -p (\d+) /.exec(process.output());
  await until(() => findAddress() ?? process.status(), { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
  const output = process.output();
  const [, socketDir, port] = findAddress() ?? [];
  if (socketDir === undefined) {
    assertMatch(output, /is missing|is corrupted|no completed backup|contains no pgraft archive/);
    return { isRefused: true, restoredToMs: NaN, output };
  }

  using session = await connectPostgres({ address: { socket: join(socketDir, `.s.PGSQL.${port}`) } });
  const timePattern = flags.includes("--allow-short")
    ? /with (?:the last commit at|all commits up to) (\S+Z)/
    : /with WAL up to (\S+Z)/;
  const restoredToMs = Date.parse(present(timePattern.exec(output)?.[1], "the restored time"));
  await assertHasRowsUpTo(session, ledger, restoredToMs);

  process.signal("SIGINT");
  await process.ended;
  return { isRefused: false, restoredToMs, output };
}

async function assertRestores(fixture: Fixture, flags = ""): Promise<void> {
  const { isRefused, output } = await restoreFromCopy(fixture, flags);
  assert(!isRefused, output);
}

/** Asserts that the copy restores, if necessary with `--allow-short` and the older backup that a refusal suggests. */
async function assertRestoresAtLeastShort(fixture: Fixture): Promise<void> {
  const { isRefused, output } = await restoreFromCopy(fixture);
  if (!isRefused) return;
  const fromOlderBackup = /--from [\d-]+/.exec(output)?.[0] ?? "";
  await assertRestores(fixture, `--allow-short ${fromOlderBackup}`);
}

async function runFirstCopySteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, ledger, repository } = fixture;

  await step(t, "a restore from an interrupted first copy is refused", async () => {
    await assertRejects(() => copyOffsite(fixture, { rcloneOptions: INTERRUPTED }));

    const { isRefused, output } = await restoreFromCopy(fixture);

    assert(isRefused, output);
  });

  await step(t, "a complete copy has everything that was archived before it began", async () => {
    const startedAtMs = Date.now();
    await ledger.untilAcknowledged(1);
    await untilRestorable(cluster);
    await copyOffsite(fixture);

    const { restoredToMs, output } = await restoreFromCopy(fixture);

    assert(restoredToMs >= startedAtMs, output);
  });

  await step(t, "the guide's command lists the copy's backups through rclone", async () => {
    const command = docBlock("docs/operate/backup-copies.md#offsite-list", {
      // `runWithNodeFlags()` passes the program in "$@".
      "pgraft": `${defineRemote(fixture)}; exec "$@"`,
      "/media/safe/backup_keys": repository.keyFile,
    });

    assertMatch(await runWithNodeFlags(flagsOfNode(cluster.node(1)), command), BACKUP.fullListed);
  });
}

async function runUpdateSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  await step(t, "a copy taken during a full backup is restorable", async () => {
    await copyOffsiteDuring(fixture, "backup create --full");

    await assertRestoresAtLeastShort(fixture);
  });

  await step(t, "a copy taken during a switchover is restorable", async () => {
    await copyOffsiteDuring(fixture, "switchover --yes");

    await assertRestoresAtLeastShort(fixture);
  });

  await step(t, "a copy taken while a full backup makes an old one expire is restorable", async () => {
    await copyOffsiteDuring(fixture, "backup create --full");

    await assertRestoresAtLeastShort(fixture);
  });

  await step(t, "a copy is restorable after an interrupted update", async () => {
    await copyOffsite(fixture);
    await untilRestorable(fixture.cluster);
    await runBackupCtl(fixture.cluster, "create --full");

    await assertRejects(() => copyOffsite(fixture, { rcloneOptions: INTERRUPTED }));

    await assertRestoresAtLeastShort(fixture);
  });
}

/** Updates the copy, and cuts its newest WAL object down to ten bytes. */
async function truncateNewestWal(fixture: Fixture): Promise<void> {
  const archiveDir = join(fixture.vault, "backups/shop", await restorableArchiveId(fixture.cluster));
  await untilRestorable(fixture.cluster);
  await copyOffsite(fixture);
  const newestKey = present((await listWalKeys(archiveDir)).at(-1), "a WAL object");
  await Deno.truncate(join(archiveDir, newestKey), 10);
}

async function runDamageSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  await step(t, "a restore from a copy with truncated WAL suggests --allow-short", async () => {
    await truncateNewestWal(fixture);

    const { output } = await restoreFromCopy(fixture);

    assertMatch(output, /--allow-short/);
  });

  await step(t, "--allow-short restores a copy with truncated WAL", () => assertRestores(fixture, "--allow-short"));

  await step(t, "the next update replaces the truncated WAL", async () => {
    await copyOffsite(fixture);

    await assertRestores(fixture);
  });

  await step(t, "an update from an unmounted directory does not empty the copy", async () => {
    const emptyDir = join(fixture.repository.root, "unmounted");
    await Deno.mkdir(emptyDir);

    await assertRejects(() => copyOffsite(fixture, { source: emptyDir }));

    assertNotEquals(await listNames(join(fixture.vault, "backups/shop/archives")), []);
  });
}
