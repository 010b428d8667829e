/**
 * Restores a database: unpacks a base backup, and runs a temporary PostgreSQL that replays the archived WAL up to the
 * recovery target. The restore of a node can be interrupted in either phase, and resumes where it stopped.
 *
 * @module
 */
import { join, resolve } from "node:path";
import {
  formatLsn,
  listNames,
  type Lsn,
  pathExists,
  readMemoryLimit,
  readTextFileIfExists,
  removeIfExists,
  type Result,
} from "../../../base/mod.ts";
import { type Instance, killProcessesIn, readControl, requireLsn, writeDurably } from "../../instance/mod.ts";
import { formatWalHistory, headOfHistory, type RecoveryStop, type RestorePlan } from "../archive/mod.ts";
import type { RestoreDestination } from "./destination.ts";
import { countUnpacked } from "./journal.ts";
import type { BackupManifest } from "./manifest.ts";
import { startTemporaryServer, type TemporaryServerOptions } from "./temporary_server.ts";
import { syncRestoredData, unpackBackup } from "./unpack.ts";
import { ReplayFailure, WalFeed } from "./wal_feed.ts";

const STATEMENT_TIMEOUT_MS = 60_000;
/** How often PostgreSQL is started for one replay. See {@linkcode restoreDatabase} for the reasons to restart it. */
const MAX_STARTS = 5;
/** Holds the identity of a resumable replay. PostgreSQL ignores the content, and removes the file at promotion. */
const SIGNAL_FILE = "recovery.signal";
const INCLUDE = /^\s*include(?:_dir)?[\s=]*'([^']+)'/i;
const REPLAY_BUFFERS_MB = { min: 128, max: 8192 };

const REACHED = `
select pg_catalog.pg_last_wal_replay_lsn()::pg_catalog.text as lsn,
  pg_catalog.date_part('epoch', pg_catalog.pg_last_xact_replay_timestamp()) * 1000 as "atMs"`;

/** A publisher would silently skip the changes that were confirmed to it after the restored state. */
const DISABLE_SUBSCRIPTIONS =
  "update pg_catalog.pg_subscription set subenabled = false where subenabled returning subname as name";

/** Finds invalid databases. Replay stops only at a commit, and DROP DATABASE removes the files before it commits. */
const HALF_DROPPED = "select datname as name from pg_catalog.pg_database where datconnlimit = -2";

/** The state that a recovery has reached. */
export interface RecoveredState {
  readonly lsn: Lsn;
  /** The time of the last commit; null if none was replayed. */
  readonly atMs: number | null;
}

function stopSettings(stop: RecoveryStop): Record<string, string> {
  switch (stop.kind) {
    case "latest":
      return {};
    case "time":
      return {
        recovery_target_time: new Date(stop.atMs).toISOString().replace("Z", "+00"),
        recovery_target_inclusive: "on",
      };
    case "lsn":
      return { recovery_target_lsn: formatLsn(stop.lsn), recovery_target_inclusive: "off" };
  }
}

/**
 * Chooses `shared_buffers` for a node's replay: a quarter of the available memory, since nothing else runs yet. With
 * little WAL it takes less, because few pages change and initialising the buffers takes time.
 */
async function replayBuffers({ backup, stretch }: RestorePlan): Promise<string> {
  const memory = Math.min(Deno.systemMemoryInfo().available, await readMemoryLimit());
  const megabytes = Math.floor(Math.min(memory / 4, 4 * (stretch.endLsn - backup.startLsn)) / 1024 ** 2);
  return `${Math.max(REPLAY_BUFFERS_MB.min, Math.min(REPLAY_BUFFERS_MB.max, megabytes))}MB`;
}

/** Identifies a replay. It can't be undone, so it may resume only with the same backup, history and recovery target. */
function identityOfReplay({ backup, wal, stop }: RestorePlan): string {
  return JSON.stringify([backup.id, backup.manifestDigest, formatWalHistory(wal.history), stop]);
}

/** Whether a directory holds an unfinished replay of this plan. */
async function isReplaying(plan: RestorePlan, dataDir: string): Promise<boolean> {
  if (await readTextFileIfExists(join(dataDir, SIGNAL_FILE)) !== identityOfReplay(plan)) return false;
  // Somebody may have emptied a tablespace's directory between two runs, and PostgreSQL would not notice.
  for (const name of await listNames(join(dataDir, "pg_tblspc"))) {
    if ((await listNames(join(dataDir, "pg_tblspc", name))).length === 0) return false;
  }
  return true;
}

/** Where the next start of PostgreSQL begins to replay. */
async function redoLsnOf({ backup }: RestorePlan, dataDir: string): Promise<Lsn> {
  if (await pathExists(join(dataDir, "backup_label"))) return backup.startLsn;
  const control = await readControl(dataDir);
  return control.ok ? control.value.redoLsn : backup.startLsn;
}

async function replaySettings(
  plan: RestorePlan,
  destination: TemporaryServerOptions,
  stop: RecoveryStop,
): Promise<Record<string, string>> {
  const settings = {
    ...stopSettings(stop),
    recovery_target_timeline: String(headOfHistory(plan.wal.history).timeline),
    recovery_target_action: "promote",
    // A hot standby would stop wherever the primary raised a limit such as max_connections.
    hot_standby: "off",
  };
  if (destination.purpose === "temporary") return settings;
  return {
    ...settings,
    // This makes the result durable, and lets PostgreSQL resume from its last restartpoint after an interruption.
    fsync: "on",
    checkpoint_completion_target: "0",
    shared_buffers: destination.parameters.get("shared_buffers") ?? await replayBuffers(plan),
  };
}

/** Runs PostgreSQL once, up to `stop`. If it exits before promotion, the result carries the errors from its log. */
async function replay(
  plan: RestorePlan,
  superuser: string,
  destination: TemporaryServerOptions,
  feed: WalFeed,
  stop: RecoveryStop,
): Promise<Result<RecoveredState>> {
  const settings = await replaySettings(plan, destination, stop);
  await using server = await startTemporaryServer(destination, settings, (name) => feed.provide(name));
  if (!await server.untilReady()) {
    const errors = await server.ended;
    feed.requireNothingWithheld();
    return { ok: false, reason: errors };
  }

  // Connect only to `postgres`: the owner of another database can make a login there fail or hang.
  const query = async <T>(text: string): Promise<T[]> => {
    const session = await server.connect(superuser, "postgres");
    return await session.run<T>(text, [], STATEMENT_TIMEOUT_MS).finally(() => session.end());
  };
  const [row] = await query<{ lsn: string; atMs: number | null }>(REACHED);
  const lsn = requireLsn(row?.lsn);
  if (stop.kind === "latest") {
    feed.requireNothingWithheld();
    // PostgreSQL takes a damaged record for the end.
    if (!feed.isEnd(lsn)) {
      throw new ReplayFailure(
        `The archived WAL is damaged after ${formatLsn(lsn)}. Restore to that position, or from a later backup`,
      );
    }
  }

  for (const { name } of await query<{ name: string }>(HALF_DROPPED)) {
    destination.onProgress(`Warning: DROP DATABASE had begun for ${name}. If you need it, choose an earlier second`);
  }
  const disabled = destination.purpose === "node" ? await query<{ name: string }>(DISABLE_SUBSCRIPTIONS) : [];
  if (disabled.length > 0) {
    destination.onProgress(
      "Warning: these subscriptions are disabled, since they would skip the rows that came after this state. " +
        `Copy their tables anew: ${disabled.map(({ name }) => name).join(", ")}`,
    );
  }
  await server.stop();
  return { ok: true, value: { lsn, atMs: row?.atMs ?? null } };
}

/** Comments out includes of files that are not in the backup, without which PostgreSQL would refuse to start. */
async function disableMissingIncludes({ dataDir, onProgress }: RestoreDestination): Promise<void> {
  const file = join(dataDir, "postgresql.conf");
  const lines = (await Deno.readTextFile(file)).split("\n");
  for (const [index, line] of lines.entries()) {
    const [, path] = INCLUDE.exec(line) ?? [];
    if (path === undefined || await pathExists(resolve(dataDir, path))) continue;
    onProgress(`Warning: postgresql.conf includes ${path}, which is not in the backup, so that line is a comment now`);
    lines[index] = `# pgraft: ${line}`;
    await Deno.writeTextFile(file, lines.join("\n"));
  }
}

/** Unpacks the backup, and prepares the data directory for archive recovery. */
async function prepareReplay(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: RestoreDestination,
  skippedFiles: BackupManifest["files"],
): Promise<void> {
  await unpackBackup(plan, manifest, destination);
  for (const { path, bytes } of skippedFiles) {
    using file = await Deno.open(join(destination.dataDir, path), { create: true, write: true, mode: 0o600 });
    await file.truncate(bytes);
  }

  // The restored server must not write to the original cluster's archive, whatever `ALTER SYSTEM` has set.
  const autoConf = join(destination.dataDir, "postgresql.auto.conf");
  await Deno.writeTextFile(autoConf, (await Deno.readTextFile(autoConf)).replaceAll(/^\s*archive_.*/gim, ""));
  await disableMissingIncludes(destination);

  // PostgreSQL syncs all files too, but only logs a failure.
  if (destination.purpose === "node") await syncRestoredData(destination);
  await writeDurably(
    join(destination.dataDir, SIGNAL_FILE),
    destination.purpose === "node" ? identityOfReplay(plan) : "",
  );
}

/**
 * Restores a plan into a directory, which then holds a primary that was shut down cleanly. The directory must be empty,
 * unless {@linkcode installRestore} has kept it.
 *
 * @param skippedFiles Files that the caller removed from the manifest. The WAL refers to them, so they become sparse.
 */
export async function restoreDatabase(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: TemporaryServerOptions,
  skippedFiles: BackupManifest["files"] = [],
): Promise<RecoveredState> {
  if (await isReplaying(plan, destination.dataDir)) {
    // After a reboot, the PID of the previous server may belong to another process.
    await removeIfExists(join(destination.dataDir, "postmaster.pid"));
  } else {
    await prepareReplay(plan, manifest, destination, skippedFiles);
  }

  const redoLsn = await redoLsnOf(plan, destination.dataDir);
  await using feed = new WalFeed(plan, destination, redoLsn);
  let { stop } = plan;
  for (let starts = 1;; starts++) {
    const result = await replay(plan, manifest.superuser, destination, feed, stop);
    if (result.ok) {
      if (result.value.atMs === null && redoLsn > plan.backup.endLsn) {
        destination.onProgress(
          "Warning: this run has replayed no commit, so check the restored configuration and tokens",
        );
      }
      return result.value;
    }

    // A restart cures two failures, which PostgreSQL reports only in its log. First, no record follows the recovery
    // target. The plan has shown that the WAL covers that point, so replaying all of it is correct.
    const isAtEnd = result.reason.includes("recovery ended before configured recovery target");
    // Second, the primary raised max_prepared_transactions. The next start takes the new value from pg_control.
    const isAtLimit = result.reason.includes("maximum number of prepared transactions");
    if (starts === MAX_STARTS || !(isAtEnd || isAtLimit)) {
      // The files may be the cause, so the next run starts over.
      await removeIfExists(join(destination.dataDir, SIGNAL_FILE));
      throw new ReplayFailure(`PostgreSQL could not recover backup ${plan.backup.id}: ${result.reason}`);
    }
    if (isAtEnd) stop = { kind: "latest" };
  }
}

/** Runs `fill` in a node's staging directory, and installs the result. A failed run's files are kept if resumable. */
export async function installRestore(
  data: Instance["data"],
  plan: RestorePlan,
  destination: Pick<RestoreDestination, "onProgress">,
  fill: (dataDir: string) => Promise<RecoveredState>,
): Promise<RecoveredState> {
  const canResume = async (): Promise<boolean> =>
    await countUnpacked(plan, data.staging) > 0 || await isReplaying(plan, data.staging);
  // A previous run that was killed may have left its PostgreSQL running.
  await killProcessesIn(data.staging);
  if (await canResume()) {
    destination.onProgress(`Going on with the files that an earlier restore has left in ${data.staging}`);
  }

  try {
    return await data.install(fill, canResume);
  } catch (error) {
    if (await canResume()) {
      destination.onProgress(`The unpacked files stay in ${data.staging}, and the same command goes on there`);
    }
    throw error;
  }
}
