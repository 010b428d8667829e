/**
 * Measures the memory, CPUs and disks that are available to this node, derives PostgreSQL parameters from them, and
 * detects parameters that a machine cannot support. A property that the system does not expose, as in many containers,
 * gets a neutral default.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import * as v from "valibot";
import {
  formatByteSize,
  formatRoundedBytes,
  messageOf,
  nullIfSystemError,
  parseByteSize,
  pathExists,
  readMemoryLimit,
  splitLibraries,
} from "../../base/mod.ts";
import type { ConfigVersion } from "../../pg/cluster/mod.ts";
import { type Binaries, findBinaries } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logger } from "../platform/observe/logger.ts";

const MB = 1024 ** 2;
const GB = 1024 ** 3;
const DEFAULT_BUFFERS_BYTES = 128 * MB;
/** What pgraft and a few sessions need beside PostgreSQL's buffers. */
const RESERVE_BYTES = 160 * MB;
/** The share of memory above which `shared_buffers` is oversized: the tuned 25%, with a margin for similar machines. */
const MAX_BUFFERS_SHARE = 0.3;
/** Shared memory relative to `shared_buffers`. The buffer descriptors and other tables take a few percent more. */
const SHARED_MEMORY_FACTOR = 1.05;
const DEFAULT_MAX_CONNECTIONS = 100;
const ASSIGNMENT_COLUMNS = 46;
const BLOCK_BYTES = 8192;
/** The one tuned parameter whose current value is extended, not replaced. */
export const PRELOAD = "shared_preload_libraries";
const STATEMENTS = "pg_stat_statements";

/** One node's share of its machine. */
export const MACHINE = v.object({
  memoryBytes: v.number(),
  cores: v.number(),
  /** The disk that has the WAL. */
  diskBytes: v.number(),
  /** The size of /dev/shm, where parallel workers share their memory. */
  shmBytes: v.number(),
  isRotating: v.boolean(),
  /** Whether pg_stat_statements is installed; null if PostgreSQL is not yet. */
  hasStatements: v.nullable(v.boolean()),
});
export type MachineResources = v.InferOutput<typeof MACHINE>;

type Parameters = ConfigVersion["parameters"];

/** A proposed value, with the reason that is shown to the operator. */
export interface TunedParameter {
  readonly name: string;
  readonly value: string;
  readonly reason: string;
}

function clamp(value: number, min: number, max: number): number {
  return Math.max(min, Math.min(max, Math.floor(value)));
}

/** Formats a size within bounds. It rounds down by up to a sixteenth, so that similar machines get equal values. */
function roundedSize(bytes: number, min: number, max = Infinity): string {
  const step = Math.max(MB, 2 ** Math.floor(Math.log2(bytes) - 4));
  return formatByteSize(clamp(bytes - bytes % step, min, max));
}

function loadsStatements(parameters: Parameters): boolean {
  return splitLibraries(parameters[PRELOAD]).some((library) => library.includes(STATEMENTS));
}

/** Proposes parameters for a machine. Of the current ones, it reads `max_connections` and the preloaded libraries. */
export function tuneFor(machine: MachineResources, current: Parameters): TunedParameter[] {
  const { memoryBytes, cores, diskBytes, shmBytes, isRotating, hasStatements } = machine;
  const connections = Number(current["max_connections"]) || DEFAULT_MAX_CONNECTIONS;
  const disk = isRotating ? "rotational disk" : "solid-state disk";
  const rows: (readonly [name: string, value: string | number, reason: string])[] = [
    ["shared_buffers", roundedSize(memoryBytes / 4, 16 * MB), "25% of memory"],
    ["effective_cache_size", roundedSize(0.75 * memoryBytes, MB), "75% of memory, including the OS cache"],
    [
      "work_mem",
      roundedSize(Math.min(memoryBytes / 8 / connections, shmBytes / 16), 4 * MB, 64 * MB),
      `1/8 of memory across ${connections} connections, limited by /dev/shm`,
    ],
    [
      "maintenance_work_mem",
      roundedSize(Math.min(memoryBytes / 16, shmBytes / 2), 16 * MB, GB),
      "1/16 of memory, limited by /dev/shm, at most 1 GB",
    ],
    [
      "max_wal_size",
      roundedSize(Math.min(diskBytes / 10, 2 * memoryBytes), 256 * MB, 8 * GB),
      "10% of disk space, at most twice the memory and at most 8 GB",
    ],
    ["random_page_cost", isRotating ? 4 : 1.1, disk],
    ["effective_io_concurrency", isRotating ? 2 : 32, disk],
    ["autovacuum_vacuum_cost_limit", isRotating ? 400 : 1000, disk],
    ["autovacuum_vacuum_scale_factor", 0.05, "vacuum at 5% dead rows instead of 20%"],
    ["autovacuum_max_workers", clamp(cores / 4, 3, 6), "25% of CPU cores, between 3 and 6"],
    ["max_worker_processes", Math.max(8, cores + 4), "CPU cores plus 4, at least 8"],
    ["max_parallel_workers", cores, "one per CPU core"],
    ["max_parallel_workers_per_gather", clamp(cores / 2, 0, 4), "50% of CPU cores, at most 4"],
    ["max_parallel_maintenance_workers", clamp(cores / 2, 0, 4), "50% of CPU cores, at most 4"],
    ["log_line_prefix", "%m [%p] %q%u@%d ", "log the user and database"],
    ["log_lock_waits", "on", "log lock waits"],
    ["log_min_duration_statement", "1s", "log slow statements"],
    ["log_parameter_max_length", 0, "do not log bind parameter values"],
  ];
  if (hasStatements) {
    const preloaded = current[PRELOAD] ?? "";
    const libraries = loadsStatements(current)
      ? preloaded
      : [...splitLibraries(current[PRELOAD]), STATEMENTS].join(",");
    rows.push(
      [PRELOAD, libraries, "collect statement statistics"],
      [`${STATEMENTS}.track_utility`, "off", "ALTER ROLE may contain a password"],
    );
  }
  return rows.map(([name, value, reason]) => ({ name, value: String(value), reason }));
}

/** Returns the proposals for a new cluster, except for parameters that the operator has configured. */
export function tuneUnsetParameters(
  machine: MachineResources,
  configured: ReadonlyMap<string, string>,
): TunedParameter[] {
  const current = Object.fromEntries([...configured].map(([name, value]) => [name.toLowerCase(), value]));
  return tuneFor(machine, current).filter(({ name }) => !(name in current));
}

/** Summarizes a machine's resources as a phrase for a message. */
export function describeMachine({ memoryBytes, cores, diskBytes }: MachineResources): string {
  const memory = formatRoundedBytes(memoryBytes);
  const disk = formatRoundedBytes(diskBytes);
  return `${memory} of memory, ${cores} CPU ${cores === 1 ? "core" : "cores"} and ${disk} of disk space`;
}

/** Formats a proposal as one line of a table, with the reasons aligned. */
export function formatTuned({ name, value, reason }: TunedParameter): string {
  const assignment = `${name} = ${value}`;
  return `${assignment.padEnd(ASSIGNMENT_COLUMNS)} ${reason}`;
}

/**
 * Returns the minimum of each resource, since all nodes share the parameters and any may become the primary.
 * `machines` must not be empty.
 */
export function smallestOf(machines: readonly MachineResources[]): MachineResources {
  return machines.reduce((a, b) => ({
    memoryBytes: Math.min(a.memoryBytes, b.memoryBytes),
    cores: Math.min(a.cores, b.cores),
    diskBytes: Math.min(a.diskBytes, b.diskBytes),
    shmBytes: Math.min(a.shmBytes, b.shmBytes),
    isRotating: a.isRotating || b.isRotating,
    hasStatements: a.hasStatements && b.hasStatements,
  }));
}

/**
 * Whether tuning wrote a parameter's current value. If the history does not tell, as after a restore, the value is
 * attributed to an operator. `versions` must be ordered oldest first.
 */
export function wasTuned(name: string, versions: readonly Pick<ConfigVersion, "parameters" | "tuned">[]): boolean {
  const lastChange = versions.findLast(({ parameters }, index) =>
    parameters[name] !== versions[index - 1]?.parameters[name]
  );
  return lastChange?.tuned?.includes(name) ?? false;
}

/** Why a cluster's parameters do not suit a machine. */
export interface Misfit {
  /** Whether PostgreSQL would not start there, or be killed. */
  readonly isFatal: boolean;
  readonly text: string;
  /** `NAME=VALUE` that fixes it. */
  readonly setting: string;
}

/** Returns why PostgreSQL would fail or run short of memory on a machine; null if the parameters fit. */
export function findResourceConflict(
  { memoryBytes, hasStatements }: MachineResources,
  parameters: Parameters,
): Misfit | null {
  if (hasStatements === false && loadsStatements(parameters)) {
    const otherLibraries = splitLibraries(parameters[PRELOAD]).filter((library) => !library.includes(STATEMENTS));
    return {
      isFatal: true,
      text: `PostgreSQL cannot start because ${STATEMENTS}, from its contrib package, is not installed`,
      setting: `${PRELOAD}=${otherLibraries.join(",")}`,
    };
  }

  const buffers = parseSharedBuffers(parameters["shared_buffers"]);
  // A quarter is what tuning itself proposes, so it is never fatal, however small the machine is.
  const neededBytes = SHARED_MEMORY_FACTOR * buffers + RESERVE_BYTES;
  const isFatal = buffers > memoryBytes / 4 && neededBytes > memoryBytes;
  const isOversized = buffers > Math.max(DEFAULT_BUFFERS_BYTES, MAX_BUFFERS_SHARE * memoryBytes);
  if (!isFatal && !isOversized) return null;

  return {
    isFatal,
    text: `shared_buffers uses ${formatRoundedBytes(buffers)} of the ${formatRoundedBytes(memoryBytes)} of memory, ` +
      `so PostgreSQL ${isFatal ? "would not start or would be killed" : "may run out of memory under load"}`,
    setting: `shared_buffers=${roundedSize(memoryBytes / 4, 16 * MB)}`,
  };
}

/** Converts `shared_buffers` to bytes. A value without a unit counts blocks. */
function parseSharedBuffers(text = ""): number {
  const blocks = Number(text);
  if (blocks) return blocks * BLOCK_BYTES;
  return parseByteSize(text) ?? DEFAULT_BUFFERS_BYTES;
}

/** Where distributions keep PostgreSQL's libraries, relative to its binaries. Few servers have pg_config. */
const LIBRARY_DIRECTORIES = ["../lib", "../lib/postgresql", "../lib64/pgsql"];

/** Whether a path is on a rotating disk. Virtual disks claim to rotate, but are mostly backed by flash. */
async function isRotating(path: string): Promise<boolean> {
  const { dev } = await Deno.stat(path);
  // Decode the device number as major(3) and minor(3) do.
  const major = (dev >> 8) & 0xfff;
  const minor = (dev & 0xff) | ((dev >> 12) & 0xfff00);
  const device = await Deno.realPath(`/sys/dev/block/${major}:${minor}`);
  // In sysfs, only the whole disk has a queue. A partition is a subdirectory of it.
  const disk = await pathExists(join(device, "partition")) ? dirname(device) : device;
  const isVirtual = /virtio|vbd|vmbus/i.test(disk);
  if (isVirtual) return false;
  return Number(await Deno.readTextFile(join(disk, "queue/rotational"))) === 1;
}

/** Whether the library of pg_stat_statements is installed. */
async function hasStatements(binDir: string): Promise<boolean> {
  const realBinDir = dirname(await Deno.realPath(join(binDir, "postgres")));
  const matches = await Promise.all(
    LIBRARY_DIRECTORIES.map((directory) => pathExists(join(realBinDir, directory, "pg_stat_statements.so"))),
  );
  return matches.includes(true);
}

/** Measures a node's share of this machine. Its data directory need not exist yet. */
export async function measureMachine({ postgresql }: NodeConfig, binaries?: Binaries): Promise<MachineResources> {
  const { memory, nodesPerMachine } = postgresql;
  const dataPath = await nearestExisting(postgresql.dataDir);
  const walPath = await nearestExisting(postgresql.walDir ?? dataPath);
  const totalMemory = Math.min(Deno.systemMemoryInfo().total, await readMemoryLimit());
  const binDir = binaries?.dir ?? postgresql.binDir ?? await findBinDir(postgresql.version);

  // These probes only refine the tuning, so no failure in them may prevent a bootstrap.
  const shmBytes = await fileSystemBytes("/dev/shm").catch(logUnknown);
  const rotates = await isRotating(dataPath).catch(logUnknown);
  const hasLibrary = binDir ? await hasStatements(binDir).catch(logUnknown) : null;
  return {
    // The configured `memory` replaces the equal share, but cannot exceed what the machine has.
    memoryBytes: Math.min(totalMemory, memory ?? Math.floor(totalMemory / nodesPerMachine)),
    cores: Math.ceil(navigator.hardwareConcurrency / nodesPerMachine),
    diskBytes: Math.floor(await fileSystemBytes(walPath) / nodesPerMachine),
    // A tmpfs without a limit reports a size of 0. Treat an unknown size as unlimited too.
    shmBytes: shmBytes || totalMemory,
    isRotating: rotates ?? false,
    hasStatements: hasLibrary,
  };
}

/** Returns null if no usable PostgreSQL is installed yet. */
async function findBinDir(major: number | null): Promise<string | null> {
  const binaries = await findBinaries(null, major).catch(logUnknown);
  return binaries?.dir ?? null;
}

async function fileSystemBytes(path: string): Promise<number> {
  const { blocks, bsize } = await statfs(path);
  return blocks * bsize;
}

function logUnknown(error: unknown): null {
  logger("postgresql").debug("Could not inspect this host's storage or PostgreSQL installation", {
    reason: messageOf(error),
  });
  return null;
}

/** Returns the path, or its nearest ancestor that exists and is accessible. */
async function nearestExisting(path: string): Promise<string> {
  const exists = await pathExists(path).catch(nullIfSystemError);
  return exists ? path : nearestExisting(dirname(path));
}
