import {
  createWaker,
  delayToNextTick,
  messageOf,
  type Waker,
  withTimeout,
} from "../../base/mod.ts";
import type { AgentPorts } from "../../pg/agent/mod.ts";
import { NO_ARCHIVE } from "../../pg/archive/mod.ts";
import { logger } from "../observe/mod.ts";
import { createCommandHandover } from "./archive_command.ts";
import { createArchiver, manageArchive } from "./archiver.ts";
import { createWalBacklog } from "./backlog.ts";
import { createArchivedWalReader } from "./catch_up.ts";
import { createArchiveClone } from "./clone.ts";
import { createJobWorker } from "./jobs.ts";
import { keepKeys } from "./keys.ts";
import {
  type BackupMember,
  type ServingCopy,
  watchServingCopy,
} from "./member.ts";
import { createArchiveCleaner, createBackupScheduler } from "./scheduler.ts";
import { createTargetCheck } from "./target_check.ts";

const INTERVAL_MS = 1000;
/** A step fails a few times in each failover. */
const WARN_AFTER_FAILURES = 30;
/** A step may wait for a checkpoint, which must not delay the node's stop. */
const STOP_WAIT_MS = 5000;
const LOG = logger("backup");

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
export function startBackupService(member: BackupMember): BackupService {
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
