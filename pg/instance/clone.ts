import { join } from "node:path";
import {
  messageOf,
  pathExists,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { writeBackup } from "./backup_copy.ts";
import { readControl } from "./control_file.ts";
import { diskFreeBytes, removeCopy } from "./disk.ts";
import {
  InstanceError,
  makePrivate,
  renameDurably,
  writeDurably,
} from "./errors.ts";
import { clearStaging, stagingOf } from "./initialize.ts";
import { dataMajor, rewindMarker } from "./inspect.ts";
import type { InstanceContext } from "./instance_context.ts";
import { commandFailed, pidsIn, runCommand } from "./processes.ts";
import {
  writeClosedFiles,
  writePassFile,
  writeStandbySignal,
} from "./render.ts";
import { conninfo, mergeAutoConf, upstreamConninfo } from "./settings.ts";
import type { CloneOptions } from "./types.ts";

/** A clone that runs for a week is considered stuck. */
const CLONE_TIMEOUT_MS = 7 * 24 * 3_600_000;
const KIB = 1024;

/** The upstream settings, which a clone must not inherit. */
const NOT_INHERITED: ReadonlyMap<string, string> = new Map([
  ["primary_conninfo", ""],
  ["primary_slot_name", ""],
  ["restore_command", ""],
]);

function oldDir(context: InstanceContext): string {
  return `${context.dataDir}.old`;
}

/** Throws if any process runs in the data directory. */
export function checkStopped(context: InstanceContext, what: string): void {
  const left = pidsIn(context.dataDir);
  if (left.length === 0) return;
  throw new InstanceError(
    "not_stopped",
    `PostgreSQL runs in "${context.dataDir}" (${left.length} processes): stop it before the ${what}`,
  );
}

/** Reads pg_basebackup's progress, and stops it when it cannot fit. */
function progressReader(
  options: CloneOptions,
  freeBytes: number | null,
  tooSmall: (needBytes: number) => void,
): (text: string) => void {
  return (text) => {
    const match = [...text.matchAll(/(\d+)\/(\d+) kB/g)].at(-1);
    if (match === undefined) return;
    const [done, total] = [Number(match[1]) * KIB, Number(match[2]) * KIB];
    options.onProgress?.(done, total);
    if (freeBytes !== null && total > freeBytes) tooSmall(total);
  };
}

async function copyByProgram(
  context: InstanceContext,
  staging: string,
  options: CloneOptions,
): Promise<void> {
  const { binaries } = context.options;
  const freeBytes = await diskFreeBytes(context);
  const tooSmall = new AbortController();
  let needBytes = 0;
  const target = conninfo(upstreamConninfo(context, {
    ...options.source,
    applicationName: options.applicationName ?? "pgraft_clone",
  }));
  try {
    const result = await runCommand(
      join(binaries.dir, "pg_basebackup"),
      [
        "-D",
        staging,
        "-X",
        "stream",
        ...options.slotName ? ["--slot", options.slotName] : [],
        "--checkpoint=fast",
        "--no-password",
        "--progress",
        "-d",
        target,
      ],
      {
        clock: context.clock,
        timeoutMs: CLONE_TIMEOUT_MS,
        signal: AbortSignal.any([
          tooSmall.signal,
          ...options.signal === undefined ? [] : [options.signal],
        ]),
        onError: progressReader(options, freeBytes, (need) => {
          needBytes = need;
          tooSmall.abort();
        }),
      },
    );
    if (result.code !== 0) {
      throw commandFailed(
        `Cloning from ${options.source.host}:${options.source.port}`,
        result,
        "The former data was left as it was",
      );
    }
  } catch (error) {
    if (needBytes === 0) throw error;
    throw new InstanceError(
      "disk_full",
      `The clone needs ${needBytes} bytes beside "${context.dataDir}" and ${freeBytes} are free: free some space`,
    );
  }
}

/** Without pg_basebackup the source's agent sends its files. */
async function copyFromAgent(
  context: InstanceContext,
  staging: string,
  options: CloneOptions,
  openBackup: NonNullable<CloneOptions["openBackup"]>,
): Promise<void> {
  const { source, systemId, onProgress, signal } = options;
  const from = `${source.host}:${source.port}`;
  try {
    await writeBackup(context, staging, openBackup(signal), {
      systemId,
      from,
      ...onProgress === undefined ? {} : { onProgress },
    });
  } catch (error) {
    if (signal?.aborted) {
      throw new InstanceError("aborted", `Cloning from ${from} was aborted`);
    }
    if (error instanceof InstanceError && error.code !== "command_failed") {
      throw error;
    }
    throw new InstanceError(
      "command_failed",
      `Cloning from the agent of ${from} failed: ${
        messageOf(error)
      }. The former data was left as it was`,
    );
  }
}

/** Whether pg_basebackup failed because a tablespace directory is in use, as by the former copy. */
function isTakenTablespace(error: unknown): boolean {
  return error instanceof InstanceError &&
    /directory ".*" exists but is not empty/.test(error.message);
}

async function copy(
  context: InstanceContext,
  staging: string,
  options: CloneOptions,
): Promise<void> {
  const { openBackup, copyFromArchive } = options;
  if (copyFromArchive) {
    if (await copyFromArchive(staging)) return;
    await removeCopy(context, staging);
    await makePrivate(staging);
  }
  if (context.options.binaries.hasBaseBackup) {
    try {
      return await copyByProgram(context, staging, options);
    } catch (error) {
      if (!openBackup || !isTakenTablespace(error)) throw error;
    }
    // A backup from the agent can relocate the tablespace.
    await removeIfThere(staging);
    await makePrivate(staging);
  }
  if (openBackup) {
    return await copyFromAgent(context, staging, options, openBackup);
  }
  const { dir, major } = context.options.binaries;
  throw new InstanceError(
    "no_binaries",
    `There is no pg_basebackup in "${dir}": install PostgreSQL's client package of version ${major}`,
  );
}

async function checkCopy(
  { options: { binaries } }: InstanceContext,
  staging: string,
  options: CloneOptions,
): Promise<void> {
  // A newer pg_basebackup copies an older server without complaint.
  const major = await dataMajor(staging);
  if (major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The copy is of PostgreSQL ${major}, and "${binaries.dir}" is ${binaries.version}: use one major version on all nodes`,
    );
  }
  const control = await readControl(staging);
  if (typeof control === "string") {
    throw new InstanceError(
      "unreadable_data",
      `The copied pg_control cannot be used, ${control}: clone again`,
    );
  }
  if (options.systemId === null || options.systemId === control.systemId) {
    return;
  }
  throw new InstanceError(
    "foreign_data",
    `The server at ${options.source.host}:${options.source.port} holds cluster ${control.systemId}, expected ${options.systemId}: correct the address`,
  );
}

/** From here on a start of the copy by anybody is a closed standby without upstream (R25). */
async function finishCopy(
  context: InstanceContext,
  staging: string,
): Promise<void> {
  const auto = join(staging, "postgresql.auto.conf");
  const text = mergeAutoConf(
    await readTextFileIfExists(auto) ?? "",
    NOT_INHERITED,
  );
  await writeDurably(auto, text);
  await writeClosedFiles(context, staging);
  await writeStandbySignal(staging);
  await syncPath(staging);
}

/** An existing `.old` predates a clone that never streamed, so it is kept instead of that clone. */
async function makeRoom(
  context: InstanceContext,
  keepOld: boolean,
): Promise<void> {
  if (!await pathExists(context.dataDir)) return;
  if (keepOld && !await pathExists(oldDir(context))) {
    await renameDurably(context.dataDir, oldDir(context));
    return;
  }
  const dropped = `${context.dataDir}.pgraft-dropped`;
  await removeCopy(context, dropped);
  await renameDurably(context.dataDir, dropped);
  await removeCopy(context, dropped);
}

/** Copies another server's data beside the data directory, and renames it when it is whole. */
export async function cloneDataDir(
  context: InstanceContext,
  options: CloneOptions,
): Promise<void> {
  checkStopped(context, "clone");
  const staging = stagingOf(context.dataDir);
  await clearStaging(context);
  await writePassFile(context, options, options.source);
  if (!options.keepOld) {
    await options.beforeReplacing?.();
    await makeRoom(context, false);
  }
  try {
    await makePrivate(staging);
    await copy(context, staging, options);
    await checkCopy(context, staging, options);
    await finishCopy(context, staging);
    if (options.keepOld) {
      await options.beforeReplacing?.();
      await makeRoom(context, true);
    }
    await removeIfThere(rewindMarker(context.dataDir));
    await renameDurably(staging, context.dataDir);
  } finally {
    await removeCopy(context, staging);
  }
}

/** Removes the old data that a clone set aside. */
export async function dropOld(context: InstanceContext): Promise<void> {
  await removeCopy(context, oldDir(context));
}

/** Deletes the data directory, and what clones and rewinds have left beside it. */
export async function removeData(context: InstanceContext): Promise<void> {
  checkStopped(context, "directory is deleted");
  await clearStaging(context);
  await dropOld(context);
  await removeCopy(context, context.dataDir);
  await removeIfThere(rewindMarker(context.dataDir));
}

/** Renames the data directory together with its rewind marker. */
export async function moveDataDirAside(
  context: InstanceContext,
  suffix: string,
): Promise<string> {
  checkStopped(context, "directory is moved");
  const target = `${context.dataDir}.${suffix}`;
  if (!/^[\w.-]+$/.test(suffix) || await pathExists(target)) {
    throw new InstanceError(
      "bad_directory",
      `"${target}" exists or is no name: choose another suffix`,
    );
  }
  await renameDurably(context.dataDir, target);
  if (await pathExists(rewindMarker(context.dataDir))) {
    await renameDurably(rewindMarker(context.dataDir), rewindMarker(target));
  }
  return target;
}
