/**
 * The backup service of a database node. It runs each step of archiving in its own loop, so a slow repository in one
 * step delays neither the other steps nor a failover.
 *
 * @module
 */
import { type Clock, delayToNextTick, messageOf, pollUntil, Scope, Waker, withTimeout } from "../../../base/mod.ts";
import type { AgentPorts } from "../../../pg/agent/mod.ts";
import type { ArchiveState, WalArchive } from "../../../pg/backup/archive/mod.ts";
import { primaryId } from "../../../pg/cluster/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import { openEpochOf } from "../../ha/state.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { WalBacklog } from "../backlog/backlog.ts";
import { type BackupLoopStep, BackupMember } from "../member.ts";
import type { KvSnapshot } from "../repository/kv_snapshot.ts";
import { BACKUP_SETUP, type SetupState } from "../setup_state.ts";
import { ArchiveCommandFeeder } from "./archive_command.ts";
import type { Archiving, RepositoryStepName } from "./archiving.ts";

const INTERVAL_MS = 1000;
/** Steps fail a few times in every failover, so only a long series of failures is worth a warning. */
const WARN_AFTER_FAILURES = 30;
/** A step may wait for a checkpoint, which must not delay the node's stop. */
const STOP_WAIT_MS = 5000;
/** How long a stop or a major upgrade waits for the last WAL to be archived. */
const FLUSH_WAIT_MS = 5000;
/** How long a stop waits for a new primary to acquire the archive. That normally takes one interval. */
const OWNERSHIP_WAIT = { timeoutMs: 5000, everyMs: 50 };
const LOG = logger("backup");
/** The steps that are woken when a job changes, so that it does not wait for their next tick. */
const JOB_STEPS: readonly string[] = ["tend", "schedule", "job", "upload"] satisfies RepositoryStepName[];

/** What the loops react to. These values are immutable, so a change shows as a new identity. */
interface LoopInputs {
  readonly state: ArchiveState;
  /** The current primary's epoch. */
  readonly epoch: number;
  readonly config: NodeConfig;
  readonly setup: SetupState;
}

function loopInputsOf(member: BackupMember): LoopInputs {
  const { machine, config } = member.node;
  return { state: member.state(), epoch: openEpochOf(machine), config, setup: machine.get(BACKUP_SETUP) };
}

/** Whether a change of the archive may let a job start or proceed. */
function concernsJobs(before: WalArchive | null, after: WalArchive | null): boolean {
  return before?.jobs !== after?.jobs || before?.missing !== after?.missing || before?.epoch !== after?.epoch;
}

/** Throws if the final upload takes too long. It also reads local WAL, so the repository need not be the cause. */
export async function awaitFinalUpload(upload: Promise<void>, clock: Clock): Promise<void> {
  const finished = await withTimeout(upload, { clock, timeoutMs: FLUSH_WAIT_MS });
  if (!finished) throw new Error(`reading and uploading the WAL took more than ${FLUSH_WAIT_MS / 1000} s`);
}

/**
 * Runs the loops until the node stops. While backups are off they have no timer, and run only after a change of the
 * epoch, the settings or the archive's state. That is enough to notice an `archive_command` and to clean up.
 */
export class BackupService {
  readonly #member: BackupMember;
  readonly #backlog: WalBacklog;
  readonly #takeKvSnapshot: () => KvSnapshot;
  readonly #wakers = new Map<string, Waker>();
  readonly #scope: Scope;
  #archiving: Promise<Archiving> | null = null;

  constructor(ha: Ha, local: LocalPostgres, takeKvSnapshot: () => KvSnapshot) {
    const member = new BackupMember(ha, local);
    const backlog = new WalBacklog(member);
    const archiveCommand = new ArchiveCommandFeeder(member, backlog.reader, backlog);
    const scope = new Scope(ha.node.signal);
    this.#member = member;
    this.#backlog = backlog;
    this.#takeKvSnapshot = takeKvSnapshot;
    this.#scope = scope;

    // Let other nodes fetch the unarchived segments that they lack.
    ha.node.peers.downloads.push(async (name) => {
      const segment = await backlog.serve(name);
      return segment && ReadableStream.from([segment]);
    });
    this.#start({
      backlog: member.step("any", (serving) => backlog.reconcile(serving)),
      archive_command: member.step("primary", (serving) => archiveCommand.run(serving)),
      load: async () => {
        if (this.#hasHadRepository()) await this.#startArchiving();
      },
    });
    // This runs alongside the switchover of a stopping primary, and does not delay it.
    scope.onAbort(() => this.#flush());
    scope.onAbort(this.#wakeOnChange());
  }

  /** The operations for the agent, which starts, stops and clones the local PostgreSQL. */
  readonly ports: Pick<AgentPorts, "readArchivedWal" | "saveUnarchivedWal" | "archiveFinalWal"> = {
    archiveFinalWal: () => this.#flush(),
    readArchivedWal: async (epoch, fromLsn, toLsn) => {
      if (!this.#hasHadRepository()) return [];
      const { standbyWal } = await this.#startArchiving();
      return await standbyWal.read(epoch, fromLsn, toLsn);
    },
    saveUnarchivedWal: () =>
      this.#backlog.saveBeforeClone().catch((error) =>
        LOG.warning("unarchived_wal_not_saved", "Could not save unarchived WAL before cloning", {
          reason: messageOf(error),
        })
      ),
  };

  /**
   * Lets a primary that has just been promoted or started acquire the archive. Call it while the node still runs: the
   * final upload cannot do that, and a cluster that is being shut down has no successor to upload the WAL instead.
   */
  async prepareStop(): Promise<void> {
    const member = this.#member;
    const { id, clock, machine, signal } = member.node;
    const isPrepared = async (): Promise<boolean> => {
      if (primaryId(member.ha.state()) !== id || member.state().archive === null) return true;
      return (await this.#archiving)?.archiver.canFlush(openEpochOf(machine)) ?? false;
    };
    await pollUntil(async () => await isPrepared() || null, { ...OWNERSHIP_WAIT, clock, signal });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // The agent has stopped, so a primary that was shut down has written its last WAL.
    await this.#flush();
    (await this.#archiving)?.close();
    await withTimeout(this.#scope.close(), { clock: this.#member.node.clock, timeoutMs: STOP_WAIT_MS });
  }

  /** Archives the remaining WAL, with a timeout. Failures are only logged, because they must not prevent a shutdown. */
  async #flush(): Promise<void> {
    const archiving = await this.#archiving;
    if (!archiving) return;
    try {
      await awaitFinalUpload(archiving.archiver.flush(), this.#member.node.clock);
    } catch (error) {
      LOG.warning("final_wal_not_archived", "Could not archive the remaining WAL at shutdown", {
        reason: messageOf(error),
      });
    }
  }

  /**
   * Whether the repository code is needed. Even with backups off, there may be keys to store or a report to withdraw.
   */
  #hasHadRepository(): boolean {
    const { node, settings } = this.#member;
    const { keys, targets } = this.#member.state();
    return settings.repository !== null || keys.length > 0 || node.id in targets;
  }

  /** Loads the repository code and starts its loops, once. */
  #startArchiving(): Promise<Archiving> {
    this.#archiving ??= import("./archiving.ts").then(({ Archiving }) => {
      const archiving = new Archiving(this.#member, this.#backlog, this.#takeKvSnapshot);
      this.#start(archiving.steps);
      return archiving;
    });
    return this.#archiving;
  }

  #start(steps: Readonly<Record<string, BackupLoopStep>>): void {
    for (const [task, step] of Object.entries(steps)) this.#scope.spawn((signal) => this.#repeat(task, step, signal));
  }

  /** Whether WAL is to be archived, either by pgraft or by the user's `archive_command`. */
  #isArchivingEnabled({ archive, command }: ArchiveState): boolean {
    return this.#member.settings.repository !== null || archive !== null || command !== null;
  }

  /** Runs a step until the signal aborts. Every error is logged, and the step is retried at the next tick. */
  async #repeat(task: string, step: BackupLoopStep, signal: AbortSignal): Promise<void> {
    const { node } = this.#member;
    const { clock } = node;
    const waker = new Waker(clock);
    this.#wakers.set(task, waker);
    signal.addEventListener("abort", waker.wake);

    let failures = 0;
    while (!signal.aborted) {
      let isWaitingForPostgres = false;
      try {
        if (node.stage === "running") isWaitingForPostgres = await step() === "not_serving";
        failures = 0;
      } catch (error) {
        const fields = { task, reason: messageOf(error) };
        failures += 1;
        if (failures === WARN_AFTER_FAILURES) {
          LOG.warning("backup_task_failing", "Background backup task failed repeatedly", fields);
        } else LOG.debug("Retrying a background backup task", fields);
      }

      const needsTimer = failures > 0 || isWaitingForPostgres || this.#isArchivingEnabled(this.#member.state());
      if (needsTimer) await waker.sleep(delayToNextTick(clock.nowMs(), INTERVAL_MS));
      else await waker.sleep();
    }
  }

  /** Wakes the loops that a change of the replicated state concerns. Returns a function that unsubscribes. */
  #wakeOnChange(): () => void {
    let current = loopInputsOf(this.#member);
    return this.#member.node.raft.onChange(() => {
      const previous = current;
      current = loopInputsOf(this.#member);
      const hasNewSettings = current.config !== previous.config || current.setup !== previous.setup;
      const hasNewState = current.state !== previous.state || current.epoch !== previous.epoch;
      if (!hasNewState && !hasNewSettings) return;

      // While archiving is off, the loops sleep without a timer and would never notice the change.
      const areTimersRunning = this.#isArchivingEnabled(previous.state) && this.#isArchivingEnabled(current.state);
      const wakesAll = hasNewSettings || !areTimersRunning;
      const wakesJobSteps = concernsJobs(previous.state.archive, current.state.archive);
      for (const [task, waker] of this.#wakers) {
        if (wakesAll || (wakesJobSteps && JOB_STEPS.includes(task))) waker.wake();
      }
    });
  }
}
