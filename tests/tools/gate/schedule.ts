/**
 * Decides which job starts next. Most jobs wait more than they compute, so several can run at once. But on an
 * overloaded machine nodes miss their deadlines, and tests fail for no fault of the product.
 *
 * @module
 */
import { median } from "../../bench/measure/figures.ts";

/** What the scheduler knows of a job. */
export interface Demand {
  readonly seconds: number;
  /** The mean number of CPUs that it uses. */
  readonly cpus: number;
  /** `machine`: it runs alone. `containers`: only one job at a time may use the container engine. */
  readonly lock: "machine" | "containers" | null;
  /**
   * The CPU priority of its nodes; null if it starts none. A `raised` node has 70 times the `normal` weight, and starves
   * other nodes. A node in a cgroup is `normal`, because its own priority counts only within that group.
   */
  readonly priority: "raised" | "normal" | null;
}

export interface Capacity {
  readonly cpus: number;
  /** The share of all CPU time that was in use a moment ago, from 0 to 1. */
  readonly busy: number;
  /** How many times their recorded CPU time jobs need at present; see {@linkcode currentSlowdown}. */
  readonly slowdown: number;
  /** A job starts only if it is expected to take no longer than this. */
  readonly seconds: number;
}

/** Clusters use the CPUs in bursts, so the sum of their means must leave some idle. */
const MAX_PLANNED_SHARE = 0.9;
/** A mean that was measured under contention is too low, so nothing starts while the machine is busier than this. */
const MAX_BUSY_SHARE = 0.75;
/** A job that uses one CPU all the time has no bursts. Counting it as less lets two run on two CPUs. */
const MAX_CPUS_PER_JOB = 0.9;
/** The number of finished jobs from which the slowdown is estimated. One alone may have had an expensive seed. */
const SLOWDOWN_SAMPLES = 5;

/**
 * Estimates how much slower the CPUs are than when the record was made. It may come from another machine, and the speed
 * of a virtual machine varies. Each ratio is a finished job's CPU time divided by its recorded one, oldest first.
 */
export function currentSlowdown(ratios: readonly number[]): number {
  return ratios.length === 0 ? 1 : Math.max(1, median(ratios.slice(-SLOWDOWN_SAMPLES)));
}

/** Returns the first job of the queue that may start beside the running ones, if there is one. */
export function nextJob<J extends Demand>(
  queue: readonly J[],
  running: readonly Demand[],
  capacity: Capacity,
): J | undefined {
  const inTime = queue.filter(({ seconds }) => seconds <= capacity.seconds);
  if (running.length === 0) return inTime[0];
  if (capacity.busy > MAX_BUSY_SHARE || running.some(({ lock }) => lock === "machine")) return undefined;

  // On slower CPUs a computation only takes longer, but nodes must do the same work in the same time.
  const cpusOf = ({ cpus, priority }: Demand): number => plannedCpus(cpus) * (priority ? capacity.slowdown : 1);
  return inTime.find((job) => {
    const isLocked = job.lock === "machine" || (job.lock !== null && running.some(({ lock }) => lock === job.lock));
    const cpus = [job, ...running].reduce((sum, one) => sum + cpusOf(one), 0);
    const priorities = new Set([job, ...running].map(({ priority }) => priority));
    const wouldStarve = priorities.has("raised") && priorities.has("normal");
    return !isLocked && !wouldStarve && cpus <= MAX_PLANNED_SHARE * capacity.cpus;
  });
}

function plannedCpus(measured: number): number {
  return measured <= 1 ? Math.min(measured, MAX_CPUS_PER_JOB) : measured;
}

/** Estimates how long jobs take on an idle machine. The CPUs, the lanes or the container engine set the limit. */
export function estimateSeconds(jobs: readonly Demand[], cpus: number, lanes: number): number {
  const sum = (some: readonly Demand[], weight = (_job: Demand): number => 1): number =>
    some.reduce((total, job) => total + job.seconds * weight(job), 0);
  const shared = jobs.filter(({ lock }) => lock !== "machine");
  const sharedSeconds = Math.max(
    sum(shared, (job) => plannedCpus(job.cpus)) / (MAX_PLANNED_SHARE * cpus),
    sum(shared) / lanes,
    sum(shared.filter(({ lock }) => lock === "containers")),
  );
  return sharedSeconds + sum(jobs.filter(({ lock }) => lock === "machine"));
}
