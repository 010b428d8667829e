import { cp } from "node:fs/promises";
import { join } from "node:path";
import { listNames, pathExists, removeIfThere } from "../../base/mod.ts";
import { writeBackup } from "./backup_copy.ts";
import { listBackup, streamBackup } from "./backup_source.ts";
import type { Binaries } from "./binaries.ts";
import { checkStopped } from "./clone.ts";
import { diskFreeBytes } from "./disk.ts";
import { InstanceError, makePrivate, renameDurably } from "./errors.ts";
import { killProcessesIn } from "./initialize.ts";
import { inspectDataDir } from "./inspect.ts";
import {
  type InstanceContext,
  prepareInstanceContext,
} from "./instance_context.ts";
import { runCommand } from "./processes.ts";
import { writeStandbySignal } from "./render.ts";
import { stopPostmaster } from "./stop.ts";
import {
  type InstanceOptions,
  type PresentData,
  type UpgradeMark,
  writeUpgradeMark,
} from "./types.ts";

/** pg_upgrade needs a clean shutdown, whose checkpoint may be long. */
const STOP_TIMEOUT_MS = 3_600_000;
const MIB = 1024 * 1024;
/** Room for the new catalogs and for WAL. */
const SPARE_BYTES = 256 * MIB;
const REPORTS = "pg_upgrade_output.d";
/** A step of an upgrade that runs for a week is considered stuck. */
const STEP_TIMEOUT_MS = 7 * 24 * 3_600_000;
const MAX_SHOWN_LINES = 20;
const MAX_JOBS = 8;
/** What pg_upgrade does not carry over: configuration, certificates and the copy's mark. */
const CARRIED_OVER = /\.(conf|crt|crl|key|pem)$|^conf\.d$|^pgraft_copy$/;

/** No standby confirms commits, no subscription may consume changes, and 17.0 to 17.5 refuse a limit on slots. */
const ALONE = [
  "synchronous_standby_names=",
  "max_logical_replication_workers=0",
  "max_slot_wal_keep_size=-1",
];
/** A copy must take neither the archive nor the memory of a server that runs beside it. */
const AS_COPY = [
  ...ALONE,
  "archive_mode=off",
  "shared_buffers=128MB",
  "huge_pages=off",
];

/** A major upgrade of a running primary's data. Disposal removes the copies that were not put in place. */
export interface DataUpgrade extends AsyncDisposable {
  /** Upgrades a copy while the server runs, and returns how long the two steps took. */
  rehearse(): Promise<{ readonly copyMs: number; readonly upgradeMs: number }>;
  /** Shuts the server down cleanly. */
  stop(): Promise<void>;
  /** Puts upgraded data in the place of the stopped server's, and returns where the old data is kept. */
  replace(from: Pick<UpgradeMark, "epoch" | "stoppedAtMs">): Promise<string>;
}

/**
 * Checks and prepares all that needs no downtime.
 *
 * @param options The instance, with its old programs.
 * @param target The new version.
 * @returns The upgrade.
 * @throws {InstanceError} When the data cannot be upgraded.
 */
export async function prepareDataUpgrade(
  options: InstanceOptions,
  target: UpgradeTarget,
): Promise<DataUpgrade> {
  await using held = new AsyncDisposableStack();
  const context = await prepareInstanceContext(options, () => {});
  held.defer(() => context.connections.drop());
  const lock = held.use(
    await Deno.open(join(context.runDir, "upgrade.lock"), {
      create: true,
      write: true,
    }),
  );
  if (!await lock.tryLock(true)) {
    throw new InstanceError(
      "bad_directory",
      `Another upgrade of "${context.dataDir}" runs: wait for it`,
    );
  }
  await checkPrograms(options, target);
  const data = await upgradableData(context);
  const workDir = `${context.dataDir}.pgraft-upgrade`;
  const [newDir, copyDir] = [join(workDir, "new"), join(workDir, "copy")];
  const site = { context, target, data, workDir, newDir, copyDir };
  await clearCopies(site);
  await removeIfThere(workDir);
  await checkSpace(context, 1);
  await makePrivate(workDir);
  held.defer(() => clearCopies(site));
  await initializeTarget(site);
  const kept = held.move();
  return {
    rehearse: () => rehearse(site),
    stop: () => stopPostmaster(context, "fast", { timeoutMs: STOP_TIMEOUT_MS }),
    replace: (from) => replace(site, from),
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  };
}

function keptDirOf({ dataDir, options }: InstanceContext): string {
  return `${dataDir}.pg${options.binaries.major}`;
}

async function checkPrograms(
  { binaries: old }: InstanceOptions,
  { binaries }: UpgradeTarget,
): Promise<void> {
  if (binaries.major <= old.major) {
    throw new InstanceError(
      "bad_version",
      `"${binaries.dir}" is PostgreSQL ${binaries.version}, and this node is set to ${old.version}: name a newer major version, and change bin_dir only afterwards`,
    );
  }
  for (
    const path of [
      join(binaries.dir, "pg_upgrade"),
      join(old.dir, "pg_controldata"),
    ]
  ) {
    if (await pathExists(path)) continue;
    throw new InstanceError(
      "no_binaries",
      `There is no "${path}": install the full server packages of both versions`,
    );
  }
}

async function upgradableData(context: InstanceContext): Promise<PresentData> {
  const { dataDir } = context;
  const data = await inspectDataDir(context);
  if (data.kind !== "present") {
    throw new InstanceError(
      "unreadable_data",
      data.kind === "empty"
        ? `"${dataDir}" is empty: correct data_dir in [postgresql]`
        : data.reason,
    );
  }
  if ((await listNames(join(dataDir, "pg_tblspc"))).length > 0) {
    throw new InstanceError(
      "bad_directory",
      `"${dataDir}" has tablespaces, which the old and the new data would share: move their objects to pg_default and drop them`,
    );
  }
  if (await pathExists(keptDirOf(context))) {
    throw new InstanceError(
      "bad_directory",
      `"${
        keptDirOf(context)
      }" exists, and the old data needs that name: move it away`,
    );
  }
  return data;
}

/** A full disk would stop the primary. */
async function checkSpace(
  context: InstanceContext,
  copies: number,
): Promise<void> {
  const { files } = await listBackup(context.dataDir);
  const needBytes = SPARE_BYTES +
    copies * files.reduce((sum, { bytes }) => sum + bytes, 0);
  const freeBytes = await diskFreeBytes(context) ?? 0;
  if (freeBytes >= needBytes) return;
  const [need, free] = [needBytes, freeBytes].map((one) =>
    Math.round(one / MIB)
  );
  throw new InstanceError(
    "disk_full",
    `The upgrade needs ${need} MB beside "${context.dataDir}", and ${free} MB are free: free some space`,
  );
}

/** Keeps only the reports that a failed pg_upgrade refers to. */
async function clearCopies(
  { context, workDir, newDir, copyDir }: UpgradeSite,
): Promise<void> {
  await killProcessesIn(context, copyDir);
  await killProcessesIn(context, newDir);
  if (!await pathExists(join(newDir, REPORTS))) {
    await removeIfThere(workDir);
    return;
  }
  await removeIfThere(copyDir);
  for (const name of await listNames(newDir)) {
    if (name !== REPORTS) await removeIfThere(join(newDir, name));
  }
}

async function rehearse(
  site: UpgradeSite,
): ReturnType<DataUpgrade["rehearse"]> {
  const { context, target: { signal }, data: { systemId }, copyDir } = site;
  const { clock, dataDir } = context;
  await checkSpace(context, 2);
  const startMs = clock.nowMs();
  await makePrivate(copyDir);
  const backup = streamBackup(context).pipeThrough(
    new TransformStream<Uint8Array, Uint8Array>(),
    { signal },
  );
  await writeBackup(context, copyDir, backup, { systemId, from: dataDir });
  await recoverCopy(site);
  const copiedMs = clock.nowMs();
  await runPgUpgrade(site, copyDir);
  return { copyMs: copiedMs - startMs, upgradeMs: clock.nowMs() - copiedMs };
}

async function replace(
  site: UpgradeSite,
  from: Pick<UpgradeMark, "epoch" | "stoppedAtMs">,
): Promise<string> {
  const { context, data: { systemId }, newDir } = site;
  const { dataDir } = context;
  checkStopped(context, "upgrade");
  // pg_upgrade refuses a standby. It starts the server without a TCP port, so no client reaches it (R25).
  await removeIfThere(join(dataDir, "standby.signal"));
  try {
    await runPgUpgrade(site, dataDir);
  } finally {
    await writeStandbySignal(dataDir);
    // An interrupted pg_upgrade leaves its server running.
    await stopPostmaster(context, "fast");
  }
  await writeStandbySignal(newDir);
  await writeUpgradeMark(newDir, {
    ...from,
    systemId,
    upgradedAtMs: Date.now(),
  });
  try {
    await renameDurably(dataDir, keptDirOf(context));
    await renameDurably(newDir, dataDir);
  } finally {
    if (!await pathExists(dataDir)) {
      await renameDurably(keptDirOf(context), dataDir);
    }
  }
  return keptDirOf(context);
}

/** The version that an upgrade leads to. */
interface UpgradeTarget {
  /** The new programs. */
  readonly binaries: Binaries;
  /** More options of initdb. Up to version 15, pg_upgrade needs the old locale from them. */
  readonly initdbOptions: readonly string[];
  /** Ends the upgrade early. */
  readonly signal: AbortSignal;
}

/** The places of one upgrade. */
interface UpgradeSite {
  readonly context: InstanceContext;
  readonly target: UpgradeTarget;
  readonly data: PresentData;
  /** Holds the two directories below, and pg_upgrade's reports after a failure. */
  readonly workDir: string;
  readonly newDir: string;
  /** The copy of the old data for a rehearsal. */
  readonly copyDir: string;
}

async function run(
  { context: { clock }, target: { signal }, workDir }: UpgradeSite,
  program: string,
  args: readonly string[],
): Promise<void> {
  const { code, stdout, stderr } = await runCommand(program, args, {
    clock,
    signal,
    timeoutMs: STEP_TIMEOUT_MS,
    directory: workDir,
  });
  if (code === 0) return;
  const lines = `${stdout}\n${stderr}`.split("\n").filter((line) =>
    line.trim() !== "" && !line.endsWith(" ok")
  );
  throw new InstanceError(
    "command_failed",
    [`${program} failed:`, ...lines.slice(-MAX_SHOWN_LINES)].join("\n"),
  );
}

function asFlags(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-c", setting]);
}

/** Makes the empty database of the new version, and checks that it accepts the old configuration. */
async function initializeTarget(site: UpgradeSite): Promise<void> {
  const { context: { options, dataDir }, target, data, newDir } = site;
  const { dir, major } = target.binaries;
  const noChecksums = major < 18 ? [] : ["--no-data-checksums"];
  await run(site, join(dir, "initdb"), [
    `--pgdata=${newDir}`,
    `--username=${options.superuser}`,
    "--encoding=UTF8",
    ...target.initdbOptions,
    `--wal-segsize=${data.segmentBytes / MIB}`,
    ...data.hasChecksums ? ["--data-checksums"] : noChecksums,
  ]);
  for (const name of await listNames(dataDir)) {
    if (!CARRIED_OVER.test(name)) continue;
    await cp(join(dataDir, name), join(newDir, name), {
      recursive: true,
      dereference: true,
    });
  }
  await run(site, join(dir, "postgres"), ["-C", "port", "-D", newDir]);
}

/** Replays the rehearsal's copy and shuts it down. Single-user mode starts no worker that could reach other servers. */
async function recoverCopy(site: UpgradeSite): Promise<void> {
  const { context: { options }, copyDir } = site;
  await removeIfThere(join(copyDir, "standby.signal"));
  await run(site, join(options.binaries.dir, "postgres"), [
    "--single",
    "-D",
    copyDir,
    ...asFlags(AS_COPY),
    "postgres",
  ]);
}

/** Runs pg_upgrade. It copies the files, so the old directory stays usable. */
async function runPgUpgrade(
  site: UpgradeSite,
  oldDir: string,
): Promise<void> {
  const { context: { options, socketDirs, runDir }, target, newDir } = site;
  // Its servers have only a socket, whose name must differ from that of the node's server.
  const port = options.listen.port === 1 ? 2 : 1;
  const oldSettings = oldDir === site.copyDir ? AS_COPY : ALONE;
  await run(site, join(target.binaries.dir, "pg_upgrade"), [
    `--old-bindir=${options.binaries.dir}`,
    `--new-bindir=${target.binaries.dir}`,
    `--old-datadir=${oldDir}`,
    `--new-datadir=${newDir}`,
    `--old-port=${port}`,
    `--new-port=${port}`,
    `--old-options=${asFlags(oldSettings).join(" ")}`,
    `--new-options=${asFlags(AS_COPY).join(" ")}`,
    `--socketdir=${socketDirs[0] ?? runDir}`,
    `--username=${options.superuser}`,
    `--jobs=${Math.min(navigator.hardwareConcurrency, MAX_JOBS)}`,
  ]);
}
