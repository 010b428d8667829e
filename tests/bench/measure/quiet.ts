import { setTimeout as delay } from "node:timers/promises";
import { print } from "../../kits/base/print.ts";
import { formatFigure } from "./figures.ts";

/** Set to 1, this variable lets a benchmark run on a busy machine, for tests that ignore the timings. */
export const ALLOW_BUSY_VARIABLE = "BENCH_ALLOW_BUSY";

/** The share of all CPU time that other work may use. */
const MAX_FOREIGN_SHARE = 0.15;
const SAMPLE_MS = 1000;
/** The processes of a previous run may still be exiting. */
const MAX_SAMPLES = 5;

/** Shares of all CPU time in an interval, from 0 to 1. */
export interface CpuShares {
  /** All but idle time. It includes waits for the disk, and stolen time. */
  readonly busy: number;
  /** The time that the hypervisor gave to other machines. */
  readonly stolen: number;
}

function parseTicks(stat: string): Record<"total" | "idle" | "steal", number> {
  // The guest times that follow these eight fields are already part of the user times.
  const ticks = stat.split(/\s+/).slice(1, 9).map(Number);
  return { total: ticks.reduce((sum, one) => sum + one, 0), idle: ticks[3] ?? NaN, steal: ticks[7] ?? NaN };
}

/** Computes the CPU usage between two readings of /proc/stat. */
export function cpuSharesBetween(before: string, after: string): CpuShares {
  const [first, last] = [parseTicks(before), parseTicks(after)];
  const total = last.total - first.total;
  return { busy: 1 - (last.idle - first.idle) / total, stolen: (last.steal - first.steal) / total };
}

async function cpuSharesDuring(run: () => Promise<void>): Promise<CpuShares> {
  const before = await Deno.readTextFile("/proc/stat");
  await run();
  return cpuSharesBetween(before, await Deno.readTextFile("/proc/stat"));
}

function formatShare(share: number): string {
  return `${formatFigure(share * 100)}% of the CPU time (limit: ${MAX_FOREIGN_SHARE * 100}%)`;
}

/** The share of all CPU time that is in use during the next milliseconds. */
export async function sampleBusyShare(durationMs: number): Promise<number> {
  return (await cpuSharesDuring(() => delay(durationMs))).busy;
}

/** Says how much CPU time other work uses; null if the machine is quiet. */
export async function describeForeignWork(): Promise<string | null> {
  let busy = 1;
  for (let sample = 0; sample < MAX_SAMPLES && busy > MAX_FOREIGN_SHARE; sample++) {
    busy = await sampleBusyShare(SAMPLE_MS);
  }
  return busy > MAX_FOREIGN_SHARE ? `other work uses ${formatShare(busy)}` : null;
}

/**
 * Runs a benchmark unless the machine is busy, and fails it if the hypervisor took too much CPU time meanwhile. Local
 * work that starts after the benchmark is not detected.
 */
export async function runOnQuietMachine(run: () => Promise<void>): Promise<void> {
  if (Deno.env.get(ALLOW_BUSY_VARIABLE) === "1") {
    print(`${ALLOW_BUSY_VARIABLE} is set: the machine may be busy, so do not rely on the timings.`);
    return await run();
  }
  const foreignWork = await describeForeignWork();
  if (foreignWork !== null) {
    print(`The machine is busy, so nothing was measured: ${foreignWork}.`);
    print(`Stop that work, or set ${ALLOW_BUSY_VARIABLE}=1 if the timings do not matter.`);
    Deno.exitCode = 1;
    return;
  }
  const { stolen } = await cpuSharesDuring(run);
  if (stolen > MAX_FOREIGN_SHARE) {
    print(`The host was busy, so discard these results: the hypervisor took ${formatShare(stolen)}.`);
    Deno.exitCode ||= 1;
  }
}
