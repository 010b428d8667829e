import { join } from "node:path";
import { listNames, pathExists, removeIfThere } from "../../base/mod.ts";
import { writeBackup } from "./backup_copy.ts";
import { listBackup } from "./backup_files.ts";
import { streamBackup } from "./backup_source.ts";
import { checkStopped } from "./clone.ts";
import { diskFreeBytes } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import { makePrivate, renameDurably } from "./files.ts";
import { killProcessesIn } from "./initialize.ts";
import { inspectDataDir } from "./inspect.ts";
import {
  type InstanceContext,
  prepareInstanceContext,
} from "./instance_context.ts";
import { writeStandbySignal } from "./render.ts";
import { stopPostmaster } from "./stop.ts";
import type { InstanceOptions, PresentData } from "./types.ts";
import { type UpgradeMark, writeUpgradeMark } from "./upgrade_mark.ts";
import {
  initializeTarget,
  recoverCopy,
  runPgUpgrade,
  type UpgradeSite,
  type UpgradeTarget,
} from "./upgrade_programs.ts";

/** pg_upgrade needs a clean shutdown, whose checkpoint may be long. */
const STOP_TIMEOUT_MS = 3_600_000;
const MIB = 1024 * 1024;
/** Room for the new catalogs and for WAL. */
const SPARE_BYTES = 256 * MIB;
const REPORTS = "pg_upgrade_output.d";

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
