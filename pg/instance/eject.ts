/** Turns a stopped member's data directory into that of a plain PostgreSQL, with files and signals only (R25). */
import { join } from "node:path";
import {
  formatLsn,
  listNames,
  messageOf,
  nullIfMissing,
  pathExists,
  present,
  removeIfThere,
  sendSignal,
  syncPath,
} from "../../base/mod.ts";
import type { NamedHbaRule } from "../cluster/mod.ts";
import { CONTROL_FILE } from "./clone/copying.ts";
import { type DataDir, PROBE_FILE, rewindMarker, writeStandbySignal } from "./host/data_dir.ts";
import { renameDurably, writeDurably } from "./host/disk.ts";
import { InstanceError } from "./host/errors.ts";
import type { Instance } from "./instance.ts";
import {
  hasWrittenParameters,
  PARAMETERS_FILE,
  plainSocketDir,
  readSetting,
  readWrittenParameters,
  writePlainRules,
  writePlainSettings,
} from "./config/ejected_files.ts";
import { GUARD_TAKEOVER_FILE } from "./server/postmaster.ts";
import { listTitles, pollFor, runCommand, settingFlags } from "./host/processes.ts";
import { SLOT_PREFIX } from "./server/sessions.ts";
import type { FoundWalEnd } from "./wal/wal.ts";
import { linkTarget } from "./host/wal_disk.ts";

/** Recovery takes as long as the WAL is. One that runs for a week is considered stuck. */
const RECOVERY_TIMEOUT_MS = 7 * 24 * 3_600_000;
const RECOVERY_POLL_MS = 20;
/** Shows in the titles of the recovering server, which outlives a command that was killed. */
const RECOVERY_NAME = "pgraft_eject";
/** The output goes to a file, so that the server does not depend on this process. */
const RUN_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';
const LEFTOVERS = [
  PARAMETERS_FILE,
  "pgraft_hba.conf",
  "pgraft_ident.conf",
  "pgraft_copy",
  "promote",
  PROBE_FILE,
  `pg_wal/${PROBE_FILE}`,
];
/** Where the state file of a slot has the OID of its database, which only a logical slot has. */
const SLOT_DATABASE_BYTES = [80, 84] as const;
const ANOTHER_COPY = "eject the copy of another node";

/**
 * The recovering server reaches nobody, and nobody reaches it. `archive_mode` stays, so that it keeps the WAL and the
 * new history file for the user's own command.
 */
const RECOVERY_SETTINGS = {
  hot_standby: "off",
  listen_addresses: "",
  ssl: "off",
  restore_command: "exit 1",
  recovery_min_apply_delay: "0",
  recovery_end_command: "",
  archive_cleanup_command: "",
  archive_command: "",
  archive_library: "",
  max_worker_processes: "0",
  max_logical_replication_workers: "0",
  autovacuum: "off",
  restart_after_crash: "off",
  logging_collector: "off",
  log_destination: "stderr",
  cluster_name: RECOVERY_NAME,
};

/** What the node knows of its cluster. */
export interface EjectionOptions {
  /** The cluster's parameters and rules; null if the node can't read them. The server's last ones count then. */
  readonly config: { readonly parameters: ReadonlyMap<string, string>; readonly hba: readonly NamedHbaRule[] } | null;
  /** The highest timeline that the cluster has granted. */
  readonly newestTimeline: number;
  readonly backupTarget: string | null;
  /** Gets each sentence for the operator. */
  readonly note: (line: string) => Promise<void>;
}

/** A copy that can be ejected. */
export interface EjectableCopy {
  readonly systemId: string;
  readonly end: FoundWalEnd;
  /** False for a primary that has shut down cleanly. */
  readonly needsRecovery: boolean;
}

/** Says why a clone, a rewind or an upgrade has left the directory in between; null if none has. */
export async function whyUnfinished(path: string): Promise<string | null> {
  if (await pathExists(rewindMarker(path))) {
    return `A rewind of "${path}" did not finish, so its data is part old, part new: ${ANOTHER_COPY}`;
  }
  const isWhole = await pathExists(join(path, CONTROL_FILE));
  const isSetAside = !await pathExists(path) && await pathExists(`${path}.pgraft-old`);
  const rename = isSetAside ? ` and rename "${path}.pgraft-old" to "${path}"` : "";
  const wayOut = (staging: string): string =>
    isWhole || isSetAside
      ? `${ANOTHER_COPY}, or remove "${staging}"${rename} to eject the data from before it`
      : ANOTHER_COPY;
  const [clone, upgrade] = [`${path}.pgraft-new`, `${path}.pgraft-upgrade`];
  if (await pathExists(clone)) return `A clone into "${path}" did not finish: ${wayOut(clone)}`;
  if (!await pathExists(upgrade)) return null;
  const isSwapped = await pathExists(`${path}.pgraft-former`) && !await pathExists(join(upgrade, "new"));
  return isSwapped ? null : `A major upgrade of "${path}" did not finish: ${wayOut(upgrade)}`;
}

/**
 * Reads a copy, and changes nothing.
 *
 * @param isBegun Whether an earlier ejection has accepted this copy. Its server may still be changing the files.
 * @throws {InstanceError} If it is not whole, or is in use.
 */
export async function surveyEjection(instance: Instance, isBegun: boolean): Promise<EjectableCopy> {
  const { data } = instance;
  const { path } = data;
  const refusal = (why: string): InstanceError => new InstanceError("unreadable_data", why);
  const state = await data.inspect();
  if (state.kind === "empty") throw refusal(`"${path}" holds no database: ${ANOTHER_COPY}`);
  if (state.kind === "unusable") throw refusal(state.reason);
  if (!await hasWrittenParameters(data)) {
    throw refusal(`pgraft has never run the database in "${path}": start it as it is`);
  }
  const running = listTitles(path);
  if (running.length > 0 && !running.some(({ title }) => title.includes(RECOVERY_NAME))) {
    throw new InstanceError(
      "not_stopped",
      `PostgreSQL or another program still runs in "${path}", as process ${running[0]?.pid}: ` +
        "end it, or run pgraft stop --postgres",
    );
  }
  const unmounted = await data.whyNotMounted();
  if (unmounted !== null) throw refusal(unmounted);
  const end = await findWalEnd(instance);
  if (!isBegun && (await pathExists(data.file("backup_label")) || (await data.control())?.backupStartLsn)) {
    const former = await pathExists(`${path}.pgraft-old`)
      ? `, or put the data from before it, "${path}.pgraft-old", in its place`
      : "";
    throw refusal(`The copy in "${path}" was cloned or rewound, and is not consistent yet: ${ANOTHER_COPY}${former}`);
  }
  if (!isBegun && end.isShort) {
    throw refusal(
      `The WAL of "${path}" ends at ${formatLsn(end.lsn)}, where its data is not consistent yet: ${ANOTHER_COPY}`,
    );
  }
  return { systemId: state.systemId, end, needsRecovery: state.controlState !== "shut down" };
}

async function findWalEnd({ wal }: Instance): Promise<FoundWalEnd> {
  wal.forgetSearch();
  for (;;) {
    const end = await wal.findWalEnd({ run: RECOVERY_NAME, replayLsn: null });
    if (end !== "reading") return present(end, "the pg_control of a whole copy");
  }
}

/**
 * Ejects a copy that {@linkcode surveyEjection} has accepted.
 *
 * Each step can be repeated, and decides from the files whether it is needed. The settings come first, because they
 * take the upstream away. The rules and the standby signal come last, so that until then any other start is still
 * that of a closed standby.
 */
export async function ejectCopy(instance: Instance, options: EjectionOptions): Promise<void> {
  const { data, files } = instance;
  // The guard of a killed agent would interrupt the clean shutdown, unless it finds another token (R8).
  await writeDurably(join(data.runDir, GUARD_TAKEOVER_FILE), `${RECOVERY_NAME}\n`);
  await instance.stop("fast");
  await files.prepare();
  const parameters = await fitToSlots(data, await chooseParameters(instance, options));
  const rules = await chooseRules(instance, options);
  const writeSettings = async (mayArchive: boolean): Promise<void> =>
    await writePlainSettings(data, { ...await files.given(), parameters }, mayArchive);
  await writeSettings(true);
  if ((await data.control())?.controlState !== "shut down") await endRecovery(instance, options);
  // The replayed WAL may have raised the limits in pg_control (T30).
  await writeSettings(await mayKeepArchiving(data, options));
  await instance.wal.removeFillerHistory();
  await dropOwnSlots(data);
  await writePlainRules(data, rules);
  for (const name of [...LEFTOVERS, "recovery.signal", "standby.signal"]) await removeIfThere(data.file(name));
  await syncPath(data.path);
}

async function chooseParameters(
  { data, files }: Instance,
  { config, note }: EjectionOptions,
): Promise<ReadonlyMap<string, string>> {
  if (config === null) return await readWrittenParameters(data);
  const fault = await files.checkParameters(config.parameters).catch(messageOf);
  if (fault === null) return config.parameters;
  await note(`The cluster's newest parameters did not pass the check, so the server keeps its last ones: ${fault}`);
  return await readWrittenParameters(data);
}

/** PostgreSQL refuses to start with slots that its parameters do not allow, as when a change waits for a restart. */
async function fitToSlots(data: DataDir, given: ReadonlyMap<string, string>): Promise<Map<string, string>> {
  const parameters = new Map(given);
  const names = await listNames(data.file("pg_replslot"));
  const slots = Math.max(names.length, Number(given.get("max_replication_slots") ?? 0));
  for (const name of names) {
    const state = await nullIfMissing(Deno.readFile(data.file(`pg_replslot/${name}/state`)));
    if (state?.subarray(...SLOT_DATABASE_BYTES).some((byte) => byte !== 0)) parameters.set("wal_level", "logical");
  }
  return parameters.set("max_replication_slots", String(slots));
}

async function chooseRules({ files }: Instance, { config, note }: EjectionOptions): Promise<readonly NamedHbaRule[]> {
  const fault = config && await files.checkRules(config.hba).catch(messageOf);
  if (config !== null && fault === null) return config.hba;
  if (fault !== null) {
    await note(`The newest pg_hba rules did not pass the check, so the server keeps its last ones: ${fault}`);
  }
  if (files.acceptedRules === null) await note("No pg_hba rule of the cluster is known here: add yours to pg_hba.conf");
  return files.acceptedRules?.rules ?? [];
}

async function mayKeepArchiving(data: DataDir, { backupTarget, note }: EjectionOptions): Promise<boolean> {
  if (backupTarget === null) return true;
  const target = new RegExp(`${RegExp.escape(backupTarget.replace(/\/+$/, ""))}(?![\\w.-])`);
  if (!target.test(await readSetting(data, "archive_command"))) return true;
  await note("archive_command names the cluster's backup target, so archiving is turned off");
  return false;
}

/** The timeline of the last record. An interrupted promotion may have left a segment without its history file. */
async function timelineToFollow({ data, wal }: Instance, end: FoundWalEnd): Promise<number | "current"> {
  const { timeline, minRecoveryTimeline } = present(await data.control(), "the pg_control of a whole copy");
  for (let one = end.timeline; one > Math.max(timeline, minRecoveryTimeline); one--) {
    if (await wal.history(one) !== null) return one;
  }
  return "current";
}

/**
 * Replays all WAL (R13), ends recovery on a timeline above all of the cluster's (R17), and shuts down cleanly.
 *
 * It is an archive recovery with an empty archive, which ends by itself at the end of `pg_wal`. A standby would not
 * do: without hot standby it refuses to start if it has a logical slot. PostgreSQL reads its signal files once, so the
 * standby signal is away only for the start. Meanwhile any other start fails, because it has no `restore_command`.
 */
async function endRecovery(instance: Instance, { newestTimeline, note }: EjectionOptions): Promise<void> {
  const { data, wal, serverLog } = instance;
  const end = await findWalEnd(instance);
  const timeline = Math.max(newestTimeline, end.timeline, await wal.newestTimeline()) + 1;
  await note(`Replaying the WAL up to ${formatLsn(end.lsn)}; PostgreSQL logs to ${serverLog.path}`);
  const followed = await timelineToFollow(instance, end);
  const logBytes = await serverLog.open();
  await wal.createFillerHistory(timeline);
  await writeDurably(data.file("recovery.signal"), "");
  try {
    await removeIfThere(data.file("standby.signal"));
    await runRecovery(instance, followed);
  } finally {
    await writeStandbySignal(data.path);
  }
  const fork = await wal.history(timeline);
  if (fork === null || (await data.control())?.controlState !== "shut down") {
    throw new InstanceError(
      "start_failed",
      `PostgreSQL did not finish the recovery of "${data.path}"; its log ends with: ${await serverLog.tail(logBytes)}`,
    );
  }
  if (fork.switchLsn >= end.lsn) return await note(`Recovery has ended on timeline ${timeline}`);
  await note(`Warning: recovery has ended early, at ${formatLsn(fork.switchLsn)}, so later commits are missing`);
}

/** Resolves when the server has exited, for any reason. */
async function runRecovery({ data, processes, serverLog }: Instance, followed: number | "current"): Promise<void> {
  const hbaFile = join(data.runDir, "eject_hba.conf");
  await writeDurably(hbaFile, "local all all reject\n");
  const flags = settingFlags(Object.entries({
    ...RECOVERY_SETTINGS,
    ...await data.recoverySettings(),
    recovery_target_timeline: followed,
    hba_file: hbaFile,
    unix_socket_directories: `"${data.socketDir}"`,
  }));
  const command = [join(data.options.binaries.dir, "postgres"), "-D", data.path, ...flags];
  let hasExited = false;
  const exited = runCommand("/bin/sh", ["-c", RUN_SCRIPT, "sh", serverLog.path, ...command], {
    timeoutMs: RECOVERY_TIMEOUT_MS,
  }).finally(() => hasExited = true);
  const stopWhenReady = pollFor(RECOVERY_TIMEOUT_MS, async () => {
    if (hasExited) return true;
    const postmaster = await processes.postmaster();
    const status = postmaster && await processes.status(postmaster.pid);
    if (status === "standby" || status === "ready") await writeStandbySignal(data.path);
    if (postmaster === null || status !== "ready") return null;
    sendSignal(postmaster.pid, "SIGINT");
    return true;
  }, RECOVERY_POLL_MS);
  await Promise.all([exited, stopWhenReady]);
}

/** As PostgreSQL drops a slot: its next start removes a directory that ends in `.tmp`. */
async function dropOwnSlots(data: DataDir): Promise<void> {
  for (const name of await listNames(data.file("pg_replslot"))) {
    if (!name.startsWith(SLOT_PREFIX)) continue;
    const slot = data.file(`pg_replslot/${name}`);
    const dropped = `${slot}.tmp`;
    await renameDurably(slot, dropped);
    await removeIfThere(dropped);
  }
}

/** Says what the operator must know about an ejected directory, one sentence per line. */
export async function describeEjected(data: DataDir): Promise<string[]> {
  const socketDir = plainSocketDir(data);
  const walDir = await linkTarget(data.file("pg_wal"));
  const socketPlace = socketDir === "." ? data.path : socketDir;
  return [
    `Its settings are in ${data.file("postgresql.conf")}, and its socket is in ${socketPlace}`,
    ...walDir === null ? [] : [`Its WAL stays in ${walDir}`],
    ...data.options.tls ? ["It has its own copy of the TLS certificate, which pgraft no longer renews"] : [],
  ];
}
