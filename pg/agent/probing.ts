import { delayToNextTick, pause } from "../../base/mod.ts";
import { type ClusterState, type Lsn, newestRule } from "../cluster/mod.ts";
import {
  type PrimaryServer,
  type ServerView,
  yieldsForFullDisk,
} from "../policy/mod.ts";
import type { ProbeTotals } from "./ports.ts";
import type { WithReports } from "./report.ts";

/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
const DISK_INTERVAL_MS = 1000;
/** A query's temporary files can fill the disk for a moment, so it must be full this often in a row. */
const DISK_SAMPLES = 4;
const DISK_RETRY_MS = 60_000;
/** How long a commit may take before the server counts as hung (R9). */
const PROBE_TIMEOUT_MS = 1200;

/**
 * How long a server that is short of processor time may stay silent. The agent's own lateness does not show that,
 * because the agent runs at a higher priority.
 */
export const STARVED_SERVER_MS = 5000;

/** The results of the write probe. */
export interface WithProbe extends WithReports {
  readonly probe: {
    /** The LSN of the last successful probe; 0 for none. */
    lsn: Lsn;
    /** When that probe started. */
    startedAtMs: number;
    /** When the last commit was made that k standbys are known to hold. */
    acknowledgedAtMs: number;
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
    lsn: 0,
    startedAtMs: nowMs,
    acknowledgedAtMs: nowMs,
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
  const timeoutMs = PROBE_TIMEOUT_MS + agent.reports.lateness.worstMs;
  let result = await instance.probe({ timeoutMs });
  while (
    result.kind === "hung" && !agent.stopping.signal.aborted &&
    clock.nowMs() - startedAtMs < STARVED_SERVER_MS &&
    await instance.isStarved()
  ) {
    result = await instance.probe({ timeoutMs });
  }
  switch (result.kind) {
    case "ok":
      probe.lsn = result.lsn;
      probe.startedAtMs = startedAtMs;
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
    case "alive":
      // "Too many clients", a long checkpoint, standbys that are waited for: it lives (R9).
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

/** The probe's own commit, once k standbys of the rule hold it, is a synchronous probe (R28). */
export function noteProbeAcknowledged(
  { probe }: WithProbe,
  state: ClusterState,
  server: ServerView,
): void {
  const rule = newestRule(state);
  if (server.kind !== "primary" || !rule || probe.lsn === 0) return;
  const holding = rule.standbys.filter((copy) =>
    server.standbys.some((standby) =>
      standby.copy.id === copy.id &&
      standby.copy.incarnation === copy.incarnation &&
      standby.flushLsn >= probe.lsn
    )
  );
  if (holding.length >= rule.required) {
    probe.acknowledgedAtMs = probe.startedAtMs;
  }
}

/** Records that k standbys have just confirmed another commit than the probe (R28). */
export function recordAcknowledgedCommit({ probe, options }: WithProbe): void {
  probe.acknowledgedAtMs = options.clock.nowMs();
}

/** Forgets the probes of a stopped server. */
export function forgetProbe({ probe }: WithProbe): void {
  probe.failing = null;
  probe.lsn = 0;
}
