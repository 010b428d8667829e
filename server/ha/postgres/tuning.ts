import * as v from "valibot";
import { formatByteSize, formatRoundedBytes, parseByteSize, splitLibraries } from "../../../base/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";

const MB = 1024 ** 2;
const GB = 1024 ** 3;
const STOCK_BUFFERS_BYTES = 128 * MB;
/** What pgraft and a few sessions need beside PostgreSQL's buffers. */
const RESERVE_BYTES = 160 * MB;
/** Tuning gives the buffers a quarter. The margin is for machines that are nearly equal. */
const MAX_BUFFERS_SHARE = 0.3;
const BLOCK_BYTES = 8192;
export const PRELOAD = "shared_preload_libraries";
const STATEMENTS = "pg_stat_statements";
/** Begins the comment of a version whose values nobody chose by hand. Their names follow. */
const TUNED = "Sized to the machine: ";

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
export type Machine = v.InferOutput<typeof MACHINE>;

type Parameters = ConfigVersion["parameters"];

export interface TunedParameter {
  readonly name: string;
  readonly value: string;
  readonly reason: string;
}

function clamp(value: number, min: number, max: number): number {
  return Math.max(min, Math.min(max, Math.floor(value)));
}

/** Rounds down by at most a sixteenth, so that nearly equal machines get equal values. */
function size(bytes: number, min: number, max = Infinity): string {
  const step = Math.max(MB, 2 ** Math.floor(Math.log2(bytes) - 4));
  return formatByteSize(clamp(bytes - bytes % step, min, max));
}

function loadsStatements(parameters: Parameters): boolean {
  return splitLibraries(parameters[PRELOAD]).some((one) => one.includes(STATEMENTS));
}

/** The parameters that suit a machine. Of the `given` ones it reads `max_connections` and the preloaded libraries. */
export function tuneFor(machine: Machine, given: Parameters): TunedParameter[] {
  const { memoryBytes: memory, cores, diskBytes, shmBytes, isRotating, hasStatements } = machine;
  const connections = Number(given["max_connections"]) || 100;
  const libraries = [...splitLibraries(given[PRELOAD]), ...loadsStatements(given) ? [] : [STATEMENTS]];
  const disk = isRotating ? "the disk rotates" : "the disk does not rotate";
  const rows: (readonly [string, string | number, string])[] = [
    ["shared_buffers", size(memory / 4, 16 * MB), "a quarter of the memory"],
    ["effective_cache_size", size(0.75 * memory, MB), "three quarters, with the system's cache"],
    [
      "work_mem",
      size(Math.min(memory / 8 / connections, shmBytes / 16), 4 * MB, 64 * MB),
      `an eighth for ${connections} sessions, within /dev/shm`,
    ],
    [
      "maintenance_work_mem",
      size(Math.min(memory / 16, shmBytes / 2), 16 * MB, GB),
      "a sixteenth, within /dev/shm and 1 GB",
    ],
    [
      "max_wal_size",
      size(Math.min(diskBytes / 10, 2 * memory), 256 * MB, 8 * GB),
      "a tenth of the disk, within twice the memory and 8 GB",
    ],
    ["random_page_cost", isRotating ? 4 : 1.1, disk],
    ["effective_io_concurrency", isRotating ? 2 : 32, disk],
    ["autovacuum_vacuum_cost_limit", isRotating ? 400 : 1000, disk],
    ["autovacuum_vacuum_scale_factor", 0.05, "vacuum at 5 % of dead rows, not at 20 %"],
    ["autovacuum_max_workers", clamp(cores / 4, 3, 6), "a quarter of the cores, from 3 to 6"],
    ["max_worker_processes", Math.max(8, cores + 4), "the cores and 4 more, at least 8"],
    ["max_parallel_workers", cores, "one for each core"],
    ["max_parallel_workers_per_gather", clamp(cores / 2, 0, 4), "half of the cores, at most 4"],
    ["max_parallel_maintenance_workers", clamp(cores / 2, 0, 4), "half of the cores, at most 4"],
    ["log_line_prefix", "%m [%p] %q%u@%d ", "the log names user and database"],
    ["log_lock_waits", "on", "the log shows who waits for whom"],
    ["log_min_duration_statement", "1s", "the log shows slow statements"],
    ["log_parameter_max_length", 0, "but not the values of their parameters"],
  ];
  if (hasStatements) {
    rows.push(
      [PRELOAD, loadsStatements(given) ? given[PRELOAD] ?? "" : libraries.join(","), "finds the slowest statements"],
      [`${STATEMENTS}.track_utility`, "off", "ALTER ROLE may hold a password"],
    );
  }
  return rows.map(([name, value, reason]) => ({ name, value: String(value), reason }));
}

/** What a new cluster gets beside the operator's own parameters. */
export function tuneAround(machine: Machine, own: ReadonlyMap<string, string>): TunedParameter[] {
  const given = Object.fromEntries([...own].map(([name, value]) => [name.toLowerCase(), value]));
  return tuneFor(machine, given).filter(({ name }) => !(name in given));
}

export function describeMachine({ memoryBytes, cores, diskBytes }: Machine): string {
  const [memory, disk] = [memoryBytes, diskBytes].map(formatRoundedBytes);
  return `${memory} of memory, ${cores} ${cores === 1 ? "core" : "cores"} and ${disk} of disk`;
}

export function formatTuned({ name, value, reason }: TunedParameter): string {
  return `${`${name} = ${value}`.padEnd(46)} ${reason}`;
}

/** Any member may become the primary, so the parameters must suit the least of each. */
export function smallestOf(machines: readonly Machine[]): Machine {
  return machines.reduce((a, b) => ({
    memoryBytes: Math.min(a.memoryBytes, b.memoryBytes),
    cores: Math.min(a.cores, b.cores),
    diskBytes: Math.min(a.diskBytes, b.diskBytes),
    shmBytes: Math.min(a.shmBytes, b.shmBytes),
    isRotating: a.isRotating || b.isRotating,
    hasStatements: a.hasStatements && b.hasStatements,
  }));
}

export function tuningComment(tuned: readonly { readonly name: string }[]): string {
  return TUNED + tuned.map(({ name }) => name).join(" ");
}

/** Whether tuning wrote a parameter's current value. In doubt, as after a restore, it is an operator's. */
export function wasTuned(name: string, versions: readonly Pick<ConfigVersion, "parameters" | "comment">[]): boolean {
  const { comment = "" } =
    versions.findLast(({ parameters }, at) => parameters[name] !== versions[at - 1]?.parameters[name]) ?? {};
  return comment.startsWith(TUNED) && comment.split(" ").includes(name);
}

/** Why a cluster's parameters do not suit a machine. */
export interface Misfit {
  /** Whether PostgreSQL would not start there, or be killed. */
  readonly isFatal: boolean;
  readonly text: string;
  /** `NAME=VALUE` that mends it. */
  readonly setting: string;
}

export function findMisfit({ memoryBytes, hasStatements }: Machine, parameters: Parameters): Misfit | null {
  if (hasStatements === false && loadsStatements(parameters)) {
    return {
      isFatal: true,
      text: `PostgreSQL can't start without ${STATEMENTS}, which is in its contrib package and not installed`,
      setting: `${PRELOAD}=${splitLibraries(parameters[PRELOAD]).filter((one) => !one.includes(STATEMENTS)).join(",")}`,
    };
  }
  const text = parameters["shared_buffers"] ?? "";
  const buffers = Number(text) * BLOCK_BYTES || (parseByteSize(text) ?? STOCK_BUFFERS_BYTES);
  // The tables that describe the buffers take a few percent more.
  const isFatal = buffers > memoryBytes / 4 && 1.05 * buffers + RESERVE_BYTES > memoryBytes;
  if (!isFatal && buffers <= Math.max(STOCK_BUFFERS_BYTES, MAX_BUFFERS_SHARE * memoryBytes)) return null;
  return {
    isFatal,
    text: `shared_buffers takes ${formatRoundedBytes(buffers)} of the ${formatRoundedBytes(memoryBytes)} of memory, ` +
      `so PostgreSQL ${isFatal ? "would not start, or be killed" : "may run short under load"}`,
    setting: `shared_buffers=${size(memoryBytes / 4, 16 * MB)}`,
  };
}
