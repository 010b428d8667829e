import { delayToNextTick, type Lsn, pause } from "../../base/mod.ts";
import { isSameCopy, newestRule, patienceMs } from "../cluster/mod.ts";
import {
  type PrimaryServer,
  type StandbyView,
  yieldsForFullDisk,
} from "../policy/mod.ts";
import type { ProbeTotals } from "./ports.ts";
import type { WithReports } from "./report.ts";

/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
/** So many probes of a lagging cluster are remembered: the oldest ones, and the newest. */
const MAX_UNCONFIRMED = 16;

const DISK_INTERVAL_MS = 1000;
/** A query's temporary files can fill the disk for a moment, so it must be full this often in a row. */
const DISK_SAMPLES = 4;
const DISK_RETRY_MS = 60_000;
/** The results of the write probe. */
export interface WithProbe extends WithReports {
  readonly probe: {
    /** The successful probes that k standbys are not known to have flushed, oldest first. */
    unconfirmed: readonly { readonly lsn: Lsn; readonly startedAtMs: number }[];
    /** The end of the newest probe's record that they have flushed; 0 for none. */
    confirmedLsn: Lsn;
    /** When the last commit was made that k standbys are known to hold. */
    acknowledgedAtMs: number;
    /** Counts the stops of PostgreSQL, so that a late result is not taken for the next server's. */
    server: number;
    totals: ProbeTotals;
    /** The free space on the data disk; null if unknown. */
    freeBytes: number | null;
    /** Its last measurements. */
    recentFreeBytes: readonly number[];
    failing: PrimaryServer["failing"];
  };
}

/** Creates `agent.probe`. */
export function createProbePart(nowMs: number): WithProbe["probe"] {
  return {
    unconfirmed: [],
    confirmedLsn: 0,
    acknowledgedAtMs: nowMs,
    server: 0,
    totals: { commits: 0, tookMs: 0 },
    failing: null,
    freeBytes: null,
    recentFreeBytes: [Infinity],
  };
}

/** Runs the write probe of a primary (R9), and measures the free space of every member. */
export async function probeUntilStopped(agent: WithProbe): Promise<void> {
  await Promise.all([probeWrites(agent), measureDisk(agent)]);
}

/** A loop of its own, so that a hung disk does not delay the write probe. */
async function measureDisk(
  { options: { clock, instance }, stopping: { signal }, probe }: WithProbe,
): Promise<void> {
  while (!signal.aborted) {
    probe.freeBytes = await instance.diskFreeBytes().catch(() => null);
    probe.recentFreeBytes = [
      ...probe.recentFreeBytes,
      probe.freeBytes ?? Infinity,
    ].slice(-DISK_SAMPLES);
    // Each unanswered question holds a thread.
    await pause(
      clock,
      delayToNextTick(
        clock.nowMs(),
        probe.freeBytes === null ? DISK_RETRY_MS : DISK_INTERVAL_MS,
      ),
      signal,
    );
  }
}

async function probeWrites(agent: WithProbe): Promise<void> {
  const { options: { clock }, stopping: { signal } } = agent;
  while (!signal.aborted) {
    if (agent.observed.view?.server.kind === "primary") await probeOnce(agent);
    const delayMs = delayToNextTick(clock.nowMs(), PROBE_INTERVAL_MS);
    await pause(clock, delayMs, signal);
  }
}

async function probeOnce(agent: WithProbe): Promise<void> {
  const { instance, clock, ports } = agent.options;
  const { probe } = agent;
  const startedAtMs = clock.nowMs();
  // Allow more time on an overloaded machine.
  const timeoutMs = patienceMs(ports.state(), ports.wallMs()) +
    agent.reports.lateness.worstMs;
  const { server } = probe;
  const result = await instance.probe({ timeoutMs });
  if (probe.server !== server) return;
  switch (result.kind) {
    case "ok":
      probe.unconfirmed = [
        ...probe.unconfirmed.slice(0, MAX_UNCONFIRMED - 1),
        { lsn: result.lsn, startedAtMs },
      ];
      probe.totals = {
        commits: probe.totals.commits + 1,
        tookMs: probe.totals.tookMs + result.tookMs,
      };
      probe.failing = yieldsForFullDisk(
          ports.state(),
          Math.max(...probe.recentFreeBytes),
          ports.hasRoom,
        )
        ? { reason: "disk_full", detail: "The data disk is full" }
        : null;
      if (probe.failing === null) return;
      break;
    case "locked":
    case "alive":
      // "Too many clients", a locked catalog, standbys that are waited for: it lives (R9).
      probe.failing = /no space left|disk full/i.test(result.why)
        ? { reason: "disk_full", detail: result.why }
        : null;
      break;
    case "hung":
      probe.failing = { reason: "postmaster_hung", detail: result.why };
      break;
    case "refused":
    case "gone":
      break;
  }
  agent.waker.wake();
}

/**
 * A probe that k standbys of the rule have flushed is as good as a synchronous commit (R28, R38).
 *
 * @returns The end of the newest such probe's record; 0 for none.
 */
export function noteProbeAcknowledged(
  { probe, options: { ports } }: WithProbe,
  standbys: readonly StandbyView[],
): Lsn {
  const rule = newestRule(ports.state());
  if (!rule) return 0;
  const isHeld = (lsn: Lsn): boolean =>
    rule.standbys.filter((copy) =>
      standbys.some((one) => isSameCopy(one.copy, copy) && one.flushLsn >= lsn)
    ).length >= rule.required;
  const newest = probe.unconfirmed.findLast(({ lsn }) => isHeld(lsn));
  if (newest) {
    probe.unconfirmed = probe.unconfirmed.filter(({ lsn }) => lsn > newest.lsn);
    probe.acknowledgedAtMs = Math.max(
      probe.acknowledgedAtMs,
      newest.startedAtMs,
    );
    probe.confirmedLsn = rule.required === 0 ? 0 : newest.lsn;
  }
  return probe.confirmedLsn;
}

/** Records that k standbys have just confirmed another commit than the probe (R28). */
export function recordAcknowledgedCommit({ probe, options }: WithProbe): void {
  probe.acknowledgedAtMs = options.clock.nowMs();
}

/** Forgets the probes of a stopped server. */
export function forgetProbe({ probe }: WithProbe): void {
  probe.failing = null;
  probe.unconfirmed = [];
  probe.confirmedLsn = 0;
  probe.server += 1;
}
