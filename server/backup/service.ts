import { delayToNextTick, messageOf, numbersBetween, present, Waker, withTimeout } from "../../base/mod.ts";
import type { AgentPorts } from "../../pg/agent/mod.ts";
import {
  type ArchivedWal,
  type ArchiveState,
  formatWalHistory,
  headOfHistory,
  NO_ARCHIVE,
  openArchivedWal,
  plansOf,
  timelineOfSegment,
  trustedBackup,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { removeTemporaryCopy, restoreForStandby } from "../../pg/backup/mod.ts";
import { type ArchiveReplay, branchesOf, type ClusterState, continuesTimeline, grantOf } from "../../pg/cluster/mod.ts";
import { historyFileName, segmentOf, walSegmentName } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { LocalPostgres } from "../ha/local_postgres.ts";
import { openEpochOf } from "../ha/state.ts";
import { changedBackupTexts } from "../platform/config/backup_setup.ts";
import { logger } from "../platform/observe/logger.ts";
import { type CollectedMetric, gaugeOf } from "../platform/observe/metrics.ts";
import { CommandHandover } from "./archive_command.ts";
import { Archiver, manageArchive } from "./archiver.ts";
import { WalBacklog } from "./backlog.ts";
import { ClusterRecorder } from "./cluster_records.ts";
import { runOwnJob } from "./jobs.ts";
import { BackupMember, keepKeys, type ServingCopy } from "./member.ts";
import type { KeySnapshot } from "./saved_keys.ts";
import { Scheduler } from "./scheduler.ts";
import type { BackupsJson } from "./schemas.ts";
import { BACKUP_SETUP } from "./setup_state.ts";
import { temporarySiteOf } from "./sites.ts";
import { TargetCheck } from "./target_check.ts";

const INTERVAL_MS = 1000;
/** A step fails a few times in each failover. */
const WARN_AFTER_FAILURES = 30;
/** A step may wait for a checkpoint, which must not delay the node's stop. */
const STOP_WAIT_MS = 5000;
const LOG = logger("backup");
/** How many segments one call reads, all at once. */
const MAX_SEGMENTS = 4;
/** A job goes from one member to the next, and has its last WAL archived, without waiting for the ticks of these. */
const JOB_STEPS = ["tend", "schedule", "job", "upload"];

/**
 * One round of a loop. False if it needs a serving copy and found none: no event tells of one, so it keeps its timer.
 */
type Step = () => Promise<void | boolean>;

/** An epoch's history by the committed grants. What a deposed primary archived beyond a fork is not in it. */
function historyOf(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()]
    .toReversed()
    .flatMap((one) => grantOf(state, one) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, at) => ({ timeline, beginLsn: at === 0 ? 0 : startLsn }));
}

/**
 * Archiving and backups on a data member, until its node stops. Each step has its own loop, and no failover waits for
 * any of them. While backups are off, the steps have no timer. They then run once in each epoch and after each change
 * of the archive's state, to notice an `archive_command` and to remove what was kept.
 */
export class BackupService {
  readonly #member: BackupMember;
  readonly #targets: TargetCheck;
  readonly #wakers = new Map<string, Waker>();
  readonly #running: Promise<unknown>;
  /** Listing an archive is slow, so a listing is used for as long as it has what is asked for. */
  #listed: { readonly epoch: number; readonly wal: ArchivedWal } | null = null;
  /** The same for the replay of a forced attempt. */
  #replayed: { readonly replay: ArchiveReplay; readonly wal: ArchivedWal } | null = null;
  /** The epoch of the last copy from the archive. If that is of no use, the next one comes from the primary. */
  #copiedEpoch = 0;

  constructor(ha: Ha, local: LocalPostgres, exportKeys: () => Promise<KeySnapshot>) {
    const { config, peers } = ha.node;
    const member = this.#member = new BackupMember(ha, local);
    const targets = this.#targets = new TargetCheck(member);
    const backlog = new WalBacklog(member);
    const archiver = new Archiver(member, targets, backlog);
    const scheduler = new Scheduler(member, targets, backlog);
    const recorder = new ClusterRecorder(member, targets);
    const handover = new CommandHandover(member, backlog);
    peers.downloads.push(async (name) => {
      const segment = await backlog.serve(name);
      return segment && ReadableStream.from([segment]);
    });
    const on = (role: "primary" | "any", step: (copy: ServingCopy) => Promise<void>): Step => async () => {
      const copy = await member.servingCopy();
      if (copy === null) return false;
      if (role === "any" || role === copy.role) await step(copy);
      return true;
    };
    let keptKeys = NO_ARCHIVE.keys;
    let isClean = false;
    // A target in this node's file is offered once, to the members whose files name none.
    let isShared = config.backup.target === null;
    const steps: Record<string, Step> = {
      async keys(): Promise<void> {
        const { keys } = member.state();
        if (keys !== keptKeys) await keepKeys(config.node.dataDir, keys);
        keptKeys = keys;
      },
      async target(): Promise<void> {
        if (!isShared) {
          await ha.node.internal.propose(BACKUP_SETUP, { type: "inherit", texts: changedBackupTexts(config) });
        }
        isShared = true;
        await targets.run();
      },
      backlog: on("any", (copy) => backlog.keep(copy)),
      archive: on("primary", (copy) => manageArchive(member, copy)),
      upload: on("primary", (copy) => archiver.run(copy)),
      cluster: on("primary", (copy) => recorder.run(copy)),
      schedule: on("primary", (copy) => scheduler.run(copy)),
      tend: on("primary", (copy) => scheduler.tendTarget(copy)),
      archive_command: on("primary", (copy) => handover.run(copy)),
      async job(): Promise<void> {
        // A scratch directory that can't be used must not keep backups from being made.
        if (!isClean) {
          await removeTemporaryCopy((await temporarySiteOf(config, local, "test")).dataDir).catch((error) =>
            LOG.warning("The copy of an earlier test restore could not be removed", { why: messageOf(error) })
          );
        }
        isClean = true;
        await runOwnJob(member, targets, exportKeys);
      },
    };
    this.#running = Promise.all(Object.entries(steps).map(([task, step]) => this.#repeat(task, step))).finally(
      this.#wakeOnChange(),
    ).finally(() => targets.close());
  }

  /** Waits for the steps to end, once the node's signal is aborted. */
  async stopped(): Promise<void> {
    await withTimeout(this.#running, { clock: this.#member.node.clock, timeoutMs: STOP_WAIT_MS });
  }

  /** Lets a standby take the WAL that its upstream has removed from the archive (R41). */
  readonly readArchivedWal: AgentPorts["readArchivedWal"] = async (epoch, fromLsn, toLsn) => {
    const { archive } = this.#member.state();
    if (archive === null) return [];
    const { segmentBytes } = archive;
    const first = segmentOf(fromLsn, segmentBytes);
    const wanted = [...numbersBetween(first, first + MAX_SEGMENTS)].filter((segment) => segment * segmentBytes < toLsn);
    const foundIn = ({ stretches }: ArchivedWal): number[] => {
      const { endLsn = 0 } = stretches.findLast(({ startLsn }) => startLsn <= first * segmentBytes) ?? {};
      return wanted.filter((segment) => (segment + 1) * segmentBytes <= endLsn);
    };
    if (this.#listed?.epoch !== epoch || foundIn(this.#listed.wal).length === 0) {
      const store = (await this.#targets.require(archive)).archive(archive.id);
      const history = historyOf(this.#member.ha.state(), epoch);
      this.#listed = { epoch, wal: await openArchivedWal(store, history, segmentBytes) };
    }
    const { wal } = this.#listed;
    return await Promise.all(
      foundIn(wal).map(async (segment) => ({
        name: walSegmentName(timelineOfSegment(wal.history, segment, segmentBytes), segment, segmentBytes),
        bytes: await wal.readSegment(segment, (segment + 1) * segmentBytes),
      })),
    );
  };

  /** Lets the survivor of a forced attempt take all that the archive has beyond it (R43). */
  readonly readReplayedWal: AgentPorts["readReplayedWal"] = async (replay, fromLsn) => {
    const archive = present(this.#member.state().archive, "the archive");
    const { history } = replay;
    const { segmentBytes } = archive;
    if (this.#replayed?.replay !== replay) {
      const store = (await this.#targets.require(archive)).archive(archive.id);
      this.#replayed = { replay, wal: await openArchivedWal(store, history, segmentBytes) };
    }
    const { wal } = this.#replayed;
    const first = segmentOf(fromLsn, segmentBytes);
    const endLsn = Math.min(replay.endLsn, (first + MAX_SEGMENTS) * segmentBytes);
    const segments = await Promise.all(
      [...numbersBetween(first, Math.ceil(endLsn / segmentBytes))].map(async (segment) => ({
        name: walSegmentName(timelineOfSegment(history, segment, segmentBytes), segment, segmentBytes),
        bytes: await wal.readSegment(segment, Math.min(endLsn, (segment + 1) * segmentBytes)),
      })),
    );
    const reached = history.filter(({ beginLsn }) => beginLsn < endLsn);
    const { timeline } = headOfHistory(reached);
    const bytes = new TextEncoder().encode(formatWalHistory(reached));
    return { segments, endLsn, timeline, history: { name: historyFileName(timeline), bytes } };
  };

  /** Lets a clone take the newest backup, if it is of this epoch and the primary still has all WAL since its start. */
  readonly copyFromArchive: AgentPorts["copyFromArchive"] = async (epoch, dataDir, signal) => {
    const { ha, local: { binaries } } = this.#member;
    const { archive } = this.#member.state();
    const backup = archive && trustedBackup(archive);
    const grant = grantOf(ha.state(), epoch);
    if (
      !this.#member.settings.useForClones || !backup || backup.timeline !== grant?.timeline ||
      this.#copiedEpoch === epoch || backup.startLsn < (ha.reports.report(grant.winner.id)?.oldestLsn ?? Infinity)
    ) return false;
    this.#copiedEpoch = epoch;
    try {
      const store = (await this.#targets.require(archive)).archive(archive.id);
      const { backups, history, segmentBytes } = archive;
      // The catalog and the history are the replicated ones, not the target's.
      const wal = await openArchivedWal(store, history, segmentBytes);
      const plan = plansOf({ store, backups, wal }, { kind: "lsn", lsn: backup.endLsn }).find((one) =>
        one.backup === backup
      );
      if (!plan) return false;
      await restoreForStandby(plan, { binaries, dataDir, signal, purpose: "node", onProgress: () => {} });
      LOG.info("The copy came from the archive", { backup: backup.id });
      return true;
    } catch (error) {
      signal.throwIfAborted();
      LOG.warning("The archive gave no copy, so a member does", { why: messageOf(error) });
      return false;
    }
  };

  #isOn({ archive, command }: ArchiveState): boolean {
    return this.#member.settings.target !== null || archive !== null || command !== null;
  }

  async #repeat(task: string, step: Step): Promise<void> {
    const { node } = this.#member;
    const { clock, signal } = node;
    const waker = new Waker(clock);
    this.#wakers.set(task, waker);
    signal.addEventListener("abort", waker.wake);
    for (let failures = 0; !signal.aborted;) {
      let isDone = false;
      try {
        isDone = node.stage !== "running" || await step() !== false;
        failures = 0;
      } catch (error) {
        const fields = { task, why: messageOf(error) };
        if (++failures === WARN_AFTER_FAILURES) LOG.warning("A task of the backup service keeps failing", fields);
        else LOG.debug("A task of the backup service is tried again", fields);
      }
      if (isDone && !this.#isOn(this.#member.state())) await waker.sleep();
      else await waker.sleep(delayToNextTick(clock.nowMs(), INTERVAL_MS));
    }
  }

  /** Returns a function that unsubscribes. */
  #wakeOnChange(): () => void {
    const { raft, machine } = this.#member.node;
    let state = this.#member.state();
    let epoch = openEpochOf(machine);
    let setup = machine.get(BACKUP_SETUP);
    return raft.onChange(() => {
      const [former, formerEpoch, formerSetup] = [state, epoch, setup];
      setup = machine.get(BACKUP_SETUP);
      state = this.#member.state();
      epoch = openEpochOf(machine);
      if (state === former && epoch === formerEpoch && setup === formerSetup) return;
      const wakesAll = setup !== formerSetup || !this.#isOn(former) || !this.#isOn(state);
      const hasNewJobs = state.archive?.jobs !== former.archive?.jobs ||
        state.archive?.missing !== former.archive?.missing;
      for (const [task, waker] of this.#wakers) {
        if (wakesAll || hasNewJobs && JOB_STEPS.includes(task)) waker.wake();
      }
    });
  }
}

function secondsSince(atMs: number | null | undefined): number | null {
  return atMs ? Math.max(0, Date.now() - atMs) / 1000 : null;
}

export const BACKUP_METRICS: readonly CollectedMetric<BackupsJson>[] = [
  gaugeOf(
    "pgraft_backup_problems",
    "The problems that pgraft ctl backup list names; absent without a backup target",
    ({ health }) => health?.problems.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_archive_lag_seconds",
    "How far the archive is behind",
    ({ archive }) => secondsSince(archive?.archived_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_archive_gaps",
    "Gaps in the WAL since the oldest backup",
    ({ archive }) => archive?.gaps.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_age_seconds",
    "Time since the last base backup ended",
    ({ backups }) => secondsSince(backups.at(-1)?.ended_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_age_seconds",
    "Time since the last test restore that passed",
    ({ archive }) => secondsSince(archive?.tested_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_duration_seconds",
    "How long that test restore took",
    ({ archive }) => archive?.test_took_ms ? archive.test_took_ms / 1000 : null,
  ),
];
