import {
  createWaker,
  delayToNextTick,
  messageOf,
  type Waker,
  withTimeout,
} from "../../base/mod.ts";
import type { AgentPorts } from "../../pg/agent/mod.ts";
import {
  type ArchivedWal,
  NO_ARCHIVE,
  openArchivedWal,
  planRestore,
  timelineOfSegment,
  trustedBackup,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { restoreForStandby } from "../../pg/backup/mod.ts";
import {
  branchesOf,
  type ClusterState,
  continuesTimeline,
  grantOf,
} from "../../pg/cluster/mod.ts";
import { segmentOf, walSegmentName } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { LocalPostgres } from "../ha/local_postgres.ts";
import { logger } from "../platform/observe/logger.ts";
import { createCommandHandover } from "./archive_command.ts";
import { createArchiver, manageArchive } from "./archiver.ts";
import { createWalBacklog } from "./backlog.ts";
import { createJobWorker } from "./jobs.ts";
import {
  ARCHIVE,
  type BackupMember,
  keepKeys,
  type ServingCopy,
  watchServingCopy,
} from "./member.ts";
import { createArchiveCleaner, createBackupScheduler } from "./scheduler.ts";
import { createTargetCheck, type TargetCheck } from "./target_check.ts";

const INTERVAL_MS = 1000;
/** A step fails a few times in each failover. */
const WARN_AFTER_FAILURES = 30;
/** A step may wait for a checkpoint, which must not delay the node's stop. */
const STOP_WAIT_MS = 5000;
const LOG = logger("backup");
/** How many segments one call reads, all at once. */
const MAX_SEGMENTS = 4;

/** Archiving and backups on one data member. It stops with its node. */
export interface BackupService
  extends Pick<AgentPorts, "copyFromArchive" | "readArchivedWal"> {
  /** Reads a segment that another member asks for. */
  serveWal(name: string): Promise<Uint8Array<ArrayBuffer> | null>;
  /** Waits for the steps to end, once the node's signal is aborted. */
  stopped(): Promise<void>;
}

async function repeat(
  { ha: { clock }, signal, isMember }: BackupMember,
  task: string,
  step: () => Promise<void>,
  waker: Waker,
): Promise<void> {
  signal.addEventListener("abort", waker.wake);
  for (let failures = 0; !signal.aborted;) {
    try {
      if (isMember()) await step();
      failures = 0;
    } catch (error) {
      const fields = { task, why: messageOf(error) };
      if (++failures === WARN_AFTER_FAILURES) {
        LOG.warning("A task of the backup service keeps failing", fields);
      } else LOG.debug("A task of the backup service is tried again", fields);
    }
    await waker.sleep(delayToNextTick(clock.nowMs(), INTERVAL_MS));
  }
}

/** Starts the service. Each step has its own loop, and no failover waits for any of them. */
function startBackupService(member: BackupMember): BackupService {
  const servingCopy = watchServingCopy(member);
  const targets = createTargetCheck(member);
  const backlog = createWalBacklog(member);
  const on =
    (role: "primary" | "any", step: (copy: ServingCopy) => Promise<void>) =>
    async (): Promise<void> => {
      const copy = await servingCopy();
      if (copy && (role === "any" || role === copy.role)) await step(copy);
    };
  let kept = NO_ARCHIVE.keys;
  const steps = {
    async keys(): Promise<void> {
      const { keys } = member.state();
      if (keys !== kept) await keepKeys(member.config.node.dataDir, keys);
      kept = keys;
    },
    target: targets.run,
    backlog: on("any", backlog.keep),
    archive: on("primary", (copy) => manageArchive(member, copy)),
    upload: on("primary", createArchiver(member, targets, backlog)),
    schedule: on("primary", createBackupScheduler(member)),
    cleanup: on("primary", createArchiveCleaner(member, targets)),
    archive_command: on("primary", createCommandHandover(member, backlog)),
    job: createJobWorker(member, targets, servingCopy),
  };
  const loops = Object.entries(steps).map(([task, step]) => ({
    task,
    step,
    waker: createWaker(member.ha.clock),
  }));
  // A job goes from one member to the next, and has its last WAL archived, without waiting for their ticks.
  let jobs = member.state().archive?.jobs;
  const unsubscribe = member.onChange(() => {
    if (jobs === member.state().archive?.jobs) return;
    jobs = member.state().archive?.jobs;
    for (const { task, waker } of loops) {
      if (["schedule", "job", "upload"].includes(task)) waker.wake();
    }
  });
  const running = Promise.all(
    loops.map(({ task, step, waker }) => repeat(member, task, step, waker)),
  ).finally(unsubscribe).finally(targets[Symbol.dispose]);
  return {
    serveWal: backlog.serve,
    copyFromArchive: createArchiveClone(member, targets),
    readArchivedWal: createArchivedWalReader(member, targets),
    stopped: async () =>
      void await withTimeout(running, {
        clock: member.ha.clock,
        timeoutMs: STOP_WAIT_MS,
      }),
  };
}

/** An epoch's history by the committed grants. What a deposed primary archived beyond a fork is not in it. */
function historyOf(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()].toReversed()
    .flatMap((one) => grantOf(state, one) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, at) => ({
    timeline,
    beginLsn: at === 0 ? 0 : startLsn,
  }));
}

/** Lets a standby take the WAL that its upstream has removed from the archive (R41). */
function createArchivedWalReader(
  { ha, state }: BackupMember,
  targets: TargetCheck,
): AgentPorts["readArchivedWal"] {
  // Listing an archive is slow, so a listing is used for as long as it has what is asked for.
  let listed: { readonly epoch: number; readonly wal: ArchivedWal } | null =
    null;
  return async (epoch, fromLsn, toLsn) => {
    const { archive } = state();
    if (archive === null) return [];
    const { segmentBytes } = archive;
    const first = segmentOf(fromLsn, segmentBytes);
    const wanted = Array.from({ length: MAX_SEGMENTS }, (_, at) => first + at)
      .filter((segment) => segment * segmentBytes < toLsn);
    const foundIn = ({ stretches }: ArchivedWal): number[] => {
      const { endLsn = 0 } =
        stretches.findLast(({ startLsn }) =>
          startLsn <= first * segmentBytes
        ) ?? {};
      return wanted.filter((segment) => (segment + 1) * segmentBytes <= endLsn);
    };
    if (listed?.epoch !== epoch || foundIn(listed.wal).length === 0) {
      const store = (await targets.require(archive)).archive(archive.id);
      const history = historyOf(ha.state(), epoch);
      listed = {
        epoch,
        wal: await openArchivedWal(store, history, segmentBytes),
      };
    }
    const { wal } = listed;
    return await Promise.all(
      foundIn(wal).map(async (segment) => ({
        name: walSegmentName(
          timelineOfSegment(wal.history, segment, segmentBytes),
          segment,
          segmentBytes,
        ),
        bytes: await wal.readSegment(segment, (segment + 1) * segmentBytes),
      })),
    );
  };
}

/** Lets a clone take the newest backup, if it is of this epoch and the primary still has all WAL since its start. */
function createArchiveClone(
  { config, ha, state, binaries }: BackupMember,
  targets: TargetCheck,
): AgentPorts["copyFromArchive"] {
  // If that copy is of no use, the next one comes from the primary.
  let triedEpoch = 0;
  return async (epoch, dataDir, signal) => {
    const { archive } = state();
    const backup = archive && trustedBackup(archive);
    const grant = grantOf(ha.state(), epoch);
    if (
      !config.backup.useForClones || !backup ||
      backup.timeline !== grant?.timeline || triedEpoch === epoch
    ) return false;
    if (
      backup.startLsn <
        (ha.reports.report(grant.winner.id)?.oldestLsn ?? Infinity)
    ) return false;
    triedEpoch = epoch;
    try {
      const store = (await targets.require(archive)).archive(archive.id);
      const { backups, history, segmentBytes } = archive;
      // The catalog and the history are the replicated ones, not the target's.
      const wal = await openArchivedWal(store, history, segmentBytes);
      const plan = await planRestore(
        { store, backups, wal, refused: [] },
        { kind: "lsn", lsn: backup.endLsn },
      );
      if (plan?.backup !== backup) return false;
      await restoreForStandby(plan, {
        binaries,
        dataDir,
        signal,
        purpose: "node",
        onProgress: () => {},
      });
      LOG.info("The copy came from the archive", { backup: backup.id });
      return true;
    } catch (error) {
      signal.throwIfAborted();
      LOG.warning("The archive gave no copy, so a member does", {
        why: messageOf(error),
      });
      return false;
    }
  };
}

/** Starts the backup service of a data member. */
export function startBackups(ha: Ha, local: LocalPostgres): BackupService {
  const { node } = ha;
  const { config, signal } = node;
  const service = startBackupService({
    ...local,
    config,
    signal,
    ha: {
      state: () => ha.state(),
      confirm: () => ha.confirm(),
      reports: ha.reports,
      clock: node.clock,
    },
    state: () => node.state(ARCHIVE),
    onChange: (listener) => node.raft.onChange(listener),
    isMember: () => node.stage === "running",
    async propose(command): Promise<void> {
      signal.throwIfAborted();
      const result = await node.internal.propose(ARCHIVE, command);
      if (result.kind === "refused") throw new Error(result.why);
    },
    download: (from, name) => node.download(from, name, signal),
  });
  node.peers.downloads.push(async (name) => {
    const segment = await service.serveWal(name);
    return segment && ReadableStream.from([segment]);
  });
  return service;
}
