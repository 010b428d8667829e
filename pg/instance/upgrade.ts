import { cp } from "node:fs/promises";
import { join } from "node:path";
import { listNames, pathExists, removeIfThere } from "../../base/mod.ts";
import { writeBackup } from "./backup_stream.ts";
import type { Binaries } from "./binaries.ts";
import { listBackup, totalBytesOf } from "./copying.ts";
import {
  type DataDir,
  type InstanceOptions,
  UPGRADE_MARK_FILE,
  type UpgradeMark,
  writeStandbySignal,
} from "./data_dir.ts";
import { makePrivate, renameDurably, writeDurably } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import { createInstance, type Instance } from "./instance.ts";
import { CLOCK, killProcessesIn, runCommand } from "./processes.ts";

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
  "logging_collector=off",
];
/** A rehearsal copy must not write to the archive, nor take the memory of the server that runs beside it. */
const AS_COPY = [...ALONE, "archive_mode=off", "shared_buffers=128MB", "huge_pages=off"];

/** The version that an upgrade leads to. */
interface UpgradeTarget {
  /** The new programs. */
  readonly binaries: Binaries;
  /** More options of initdb. Up to version 15, pg_upgrade needs the old locale from them. */
  readonly initdbOptions: readonly string[];
  /** Ends the upgrade early. */
  readonly signal: AbortSignal;
}

/**
 * Checks and prepares all that needs no downtime.
 *
 * @throws {InstanceError} When the data cannot be upgraded.
 */
export async function prepareDataUpgrade(options: InstanceOptions, target: UpgradeTarget): Promise<DataUpgrade> {
  const upgrade = new DataUpgrade(await createInstance(options), target);
  try {
    await upgrade.prepare();
    return upgrade;
  } catch (error) {
    await upgrade[Symbol.asyncDispose]();
    throw error;
  }
}

/** A major upgrade of a running primary's data. Disposal removes the copies that were not put in place. */
export class DataUpgrade {
  readonly #instance: Instance;
  readonly #data: DataDir;
  readonly #target: UpgradeTarget;
  readonly #held = new AsyncDisposableStack();
  /** Holds the two directories below, and pg_upgrade's reports after a failure. */
  readonly #workDir: string;
  readonly #newDir: string;
  /** The copy of the old data for a rehearsal. */
  readonly #copyDir: string;
  /** Where the old data stays after the upgrade. */
  readonly #keptDir: string;
  #systemId = "";

  constructor(instance: Instance, target: UpgradeTarget) {
    const { path, options } = this.#data = instance.data;
    this.#instance = instance;
    this.#target = target;
    this.#workDir = `${path}.pgraft-upgrade`;
    this.#newDir = join(this.#workDir, "new");
    this.#copyDir = join(this.#workDir, "copy");
    this.#keptDir = `${path}.pg${options.binaries.major}`;
    this.#held.defer(() => instance.close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#held.disposeAsync();
  }

  /** Makes the empty database of the new version, and checks that it accepts the old configuration. */
  async prepare(): Promise<void> {
    const { path, runDir, options } = this.#data;
    const { binaries, initdbOptions } = this.#target;
    const newDir = this.#newDir;
    const lock = this.#held.use(await Deno.open(join(runDir, "upgrade.lock"), { create: true, write: true }));
    if (!await lock.tryLock(true)) {
      throw new InstanceError("bad_directory", `Another upgrade of "${path}" runs: wait for it`);
    }
    await checkPrograms(options.binaries, binaries);
    const state = await this.#data.inspect();
    if (state.kind !== "present") {
      throw new InstanceError(
        "unreadable_data",
        state.kind === "empty" ? `"${path}" is empty: correct data_dir in [postgresql]` : state.reason,
      );
    }
    if ((await listNames(join(path, "pg_tblspc"))).length > 0) {
      throw new InstanceError(
        "bad_directory",
        `"${path}" has tablespaces, which the old and the new data would share: move their objects to pg_default and drop them`,
      );
    }
    if (await pathExists(this.#keptDir)) {
      throw new InstanceError(
        "bad_directory",
        `"${this.#keptDir}" exists, and the old data needs that name: move it away`,
      );
    }
    this.#systemId = state.systemId;
    await this.#clearCopies();
    await removeIfThere(this.#workDir);
    await checkSpace(this.#data, 1);
    await makePrivate(this.#workDir);
    this.#held.defer(() => this.#clearCopies());
    const noChecksums = binaries.major < 18 ? [] : ["--no-data-checksums"];
    await this.#run(binaries, "initdb", [
      `--pgdata=${newDir}`,
      `--username=${options.superuser}`,
      "--encoding=UTF8",
      ...initdbOptions,
      `--wal-segsize=${state.segmentBytes / MIB}`,
      ...state.hasChecksums ? ["--data-checksums"] : noChecksums,
    ]);
    for (const name of await listNames(path)) {
      if (CARRIED_OVER.test(name)) {
        await cp(join(path, name), join(newDir, name), { recursive: true, dereference: true });
      }
    }
    await this.#run(binaries, "postgres", ["-C", "port", "-D", newDir]);
  }

  /** Keeps only the reports that a failed pg_upgrade refers to. */
  async #clearCopies(): Promise<void> {
    const newDir = this.#newDir;
    await killProcessesIn(this.#copyDir);
    await killProcessesIn(newDir);
    if (!await pathExists(join(newDir, REPORTS))) return await removeIfThere(this.#workDir);
    await removeIfThere(this.#copyDir);
    for (const name of await listNames(newDir)) {
      if (name !== REPORTS) await removeIfThere(join(newDir, name));
    }
  }

  /** Upgrades a copy while the server runs, and returns how long the two steps took. */
  async rehearse(): Promise<{ readonly copyMs: number; readonly upgradeMs: number }> {
    const data = this.#data;
    const copyDir = this.#copyDir;
    await checkSpace(data, 2);
    const startMs = CLOCK.nowMs();
    await makePrivate(copyDir);
    const backup = this.#instance.backup().pipeThrough(new TransformStream<Uint8Array, Uint8Array>(), {
      signal: this.#target.signal,
    });
    await writeBackup(data, copyDir, backup, { systemId: this.#systemId, from: data.path });
    // Replays the copy and shuts it down. Single-user mode starts no worker that could reach other servers.
    await removeIfThere(join(copyDir, "standby.signal"));
    await this.#run(data.options.binaries, "postgres", ["--single", "-D", copyDir, ...asFlags(AS_COPY), "postgres"]);
    const copiedMs = CLOCK.nowMs();
    await this.#runPgUpgrade(copyDir, AS_COPY);
    return { copyMs: copiedMs - startMs, upgradeMs: CLOCK.nowMs() - copiedMs };
  }

  /** Shuts the server down cleanly. */
  stop(): Promise<void> {
    return this.#instance.stop("fast", { timeoutMs: STOP_TIMEOUT_MS });
  }

  /** Replaces the stopped server's data with the upgraded data, and returns where the old data is kept. */
  async replace(from: Pick<UpgradeMark, "epoch" | "stoppedAtMs">): Promise<string> {
    const { path } = this.#data;
    const newDir = this.#newDir;
    this.#data.requireStopped("upgrade");
    // pg_upgrade refuses a standby. It starts the server without a TCP port, so no client reaches it (R25).
    await removeIfThere(join(path, "standby.signal"));
    try {
      await this.#runPgUpgrade(path, ALONE);
    } finally {
      await writeStandbySignal(path);
      // An interrupted pg_upgrade leaves its server running.
      await this.#instance.stop("fast");
    }
    await writeStandbySignal(newDir);
    const mark: UpgradeMark = { ...from, systemId: this.#systemId, upgradedAtMs: Date.now() };
    await writeDurably(join(newDir, UPGRADE_MARK_FILE), `${JSON.stringify(mark)}\n`);
    try {
      await renameDurably(path, this.#keptDir);
      await renameDurably(newDir, path);
    } finally {
      if (!await pathExists(path)) await renameDurably(this.#keptDir, path);
    }
    return this.#keptDir;
  }

  /** pg_upgrade copies the files, so the old directory stays usable. */
  async #runPgUpgrade(oldDir: string, oldSettings: readonly string[]): Promise<void> {
    const { options, socketDir } = this.#data;
    const { binaries } = this.#target;
    // Its servers have only a socket, whose name must differ from that of the node's server.
    const port = options.listen.port === 1 ? 2 : 1;
    await this.#run(binaries, "pg_upgrade", [
      `--old-bindir=${options.binaries.dir}`,
      `--new-bindir=${binaries.dir}`,
      `--old-datadir=${oldDir}`,
      `--new-datadir=${this.#newDir}`,
      `--old-port=${port}`,
      `--new-port=${port}`,
      `--old-options=${asFlags(oldSettings).join(" ")}`,
      `--new-options=${asFlags(AS_COPY).join(" ")}`,
      `--socketdir=${socketDir}`,
      `--username=${options.superuser}`,
      `--jobs=${Math.min(navigator.hardwareConcurrency, MAX_JOBS)}`,
    ]);
  }

  async #run({ dir }: Binaries, name: string, args: readonly string[]): Promise<void> {
    const program = join(dir, name);
    const { code, stdout, stderr } = await runCommand(program, args, {
      signal: this.#target.signal,
      timeoutMs: STEP_TIMEOUT_MS,
      directory: this.#workDir,
    });
    if (code === 0) return;
    const lines = `${stdout}\n${stderr}`.split("\n").filter((line) => line.trim() !== "" && !line.endsWith(" ok"));
    throw new InstanceError("command_failed", [`${program} failed:`, ...lines.slice(-MAX_SHOWN_LINES)].join("\n"));
  }
}

async function checkPrograms(old: Binaries, binaries: Binaries): Promise<void> {
  if (binaries.major <= old.major) {
    throw new InstanceError(
      "bad_version",
      `"${binaries.dir}" is PostgreSQL ${binaries.version}, and this node is set to ${old.version}: name a newer major version, and change bin_dir only afterwards`,
    );
  }
  for (const path of [join(binaries.dir, "pg_upgrade"), join(old.dir, "pg_controldata")]) {
    if (await pathExists(path)) continue;
    throw new InstanceError("no_binaries", `There is no "${path}": install the full server packages of both versions`);
  }
}

function asFlags(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-c", setting]);
}

/** A full disk would stop the primary. */
async function checkSpace(data: DataDir, copies: number): Promise<void> {
  const needBytes = SPARE_BYTES + copies * totalBytesOf((await listBackup(data.path)).files);
  const freeBytes = await data.diskFreeBytes({ withWal: false }) ?? 0;
  if (freeBytes >= needBytes) return;
  throw new InstanceError(
    "disk_full",
    `The upgrade needs ${Math.round(needBytes / MIB)} MB beside "${data.path}", and ${
      Math.round(freeBytes / MIB)
    } MB are free: free some space`,
  );
}
