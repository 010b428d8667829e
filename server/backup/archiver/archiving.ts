/**
 * Wires together the parts of the backup service that use the repository. `service.ts` imports this module lazily, so a
 * cluster without backups never loads them.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { NO_ARCHIVE, Ownership } from "../../../pg/backup/archive/mod.ts";
import { removeTemporaryInstance } from "../../../pg/backup/postgres/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { WalBacklog } from "../backlog/backlog.ts";
import { storeKeys } from "../key_files.ts";
import type { BackupLoopStep, BackupMember } from "../member.ts";
import type { KvSnapshot } from "../repository/kv_snapshot.ts";
import { RepositoryMonitor } from "../repository/monitor.ts";
import { temporaryDestinationOf } from "../scratch_directories.ts";
import { Archiver } from "./archiver.ts";
import { ClusterRecorder } from "./cluster_recorder.ts";
import { advanceFormerArchiveExpiry } from "./former_archives.ts";
import { runAssignedJob } from "./job_runner.ts";
import { manageArchive } from "./lifecycle.ts";
import { RepositoryMaintenance } from "./maintenance.ts";
import { moveArchive } from "./move.ts";
import { Scheduler } from "./scheduler.ts";
import { StandbyWalSource } from "./standby_wal.ts";

const LOG = logger("backup");

/** The names of the steps, as they appear in the log. */
export type RepositoryStepName =
  | "keys"
  | "target"
  | "archive"
  | "move"
  | "claim"
  | "upload"
  | "cluster"
  | "schedule"
  | "tend"
  | "expire"
  | "job";

/**
 * Creates the guard against a second writer, such as a cluster booted from a disk snapshot. The primary periodically
 * writes a numbered object, its claim, and verifies it before changing the archive.
 */
function createOwnership(member: BackupMember, monitor: RepositoryMonitor): Ownership {
  return new Ownership({
    nowMs: () => member.node.clock.nowMs(),
    randomNonce: () => crypto.randomUUID(),
    archive: () => member.state().archive,
    propose: (command) => member.propose(command),
    openStore: async (archive) => (await monitor.require(archive)).archive(archive.id),
    confirmRepository: async (archive) => await (await monitor.require(archive)).confirm(),
  });
}

/** A node's repository work: the background steps, and reading archived WAL for a standby. */
export class Archiving {
  /** Each runs in a loop of its own. */
  readonly steps: Readonly<Record<RepositoryStepName, BackupLoopStep>>;
  readonly archiver: Archiver;
  readonly standbyWal: StandbyWalSource;
  readonly #member: BackupMember;
  readonly #monitor: RepositoryMonitor;
  /** The key ring that was last written to this node's file. Rings are immutable, and are compared by identity. */
  #storedKeys = NO_ARCHIVE.keys;
  #hasCleanedScratch = false;

  constructor(member: BackupMember, backlog: WalBacklog, takeKvSnapshot: () => KvSnapshot) {
    const monitor = new RepositoryMonitor(member);
    const ownership = createOwnership(member, monitor);
    const context = { member, monitor, ownership, reader: backlog.reader };
    const archiver = new Archiver(context);
    const maintenance = new RepositoryMaintenance(context);
    const scheduler = new Scheduler(member, maintenance);
    const recorder = new ClusterRecorder(member, monitor, ownership);

    this.#member = member;
    this.#monitor = monitor;
    this.archiver = archiver;
    this.standbyWal = new StandbyWalSource(member, monitor);
    this.steps = {
      // Every node keeps its key file current, and checks that it can use the repository.
      keys: () => this.#storeNewKeys(),
      target: () => monitor.run(),
      // The primary begins, resumes or moves the archive, claims it, and uploads WAL and the cluster's configuration.
      archive: member.step("primary", (serving) => manageArchive(member, serving, backlog.limitBytes)),
      move: member.step("primary", (serving) => moveArchive(context, serving)),
      claim: member.step("primary", async ({ epoch }) => {
        const { archive } = member.state();
        if (archive?.epoch === epoch) await ownership.renewIfDue(archive);
      }),
      upload: member.step("primary", (serving) => archiver.run(serving)),
      cluster: member.step("primary", (serving) => recorder.run(serving)),
      // It also assigns jobs, cleans up and audits the archive, and deletes archives from before major upgrades.
      schedule: member.step("primary", (serving) => scheduler.run(serving)),
      tend: member.step("primary", (serving) => maintenance.run(serving)),
      expire: member.step("primary", (serving) => advanceFormerArchiveExpiry(context, serving)),
      // Any node may be assigned a job, because test restores prefer standbys.
      job: async () => {
        await this.#cleanScratchOnce();
        await runAssignedJob(member, monitor, takeKvSnapshot);
      },
    };
  }

  async #storeNewKeys(): Promise<void> {
    const { keys } = this.#member.state();
    if (keys === this.#storedKeys) return;
    await storeKeys(this.#member.node.config.node.dataDir, keys);
    this.#storedKeys = keys;
  }

  /** Removes the instance of a test restore that a crash has interrupted. No failure of that may prevent backups. */
  async #cleanScratchOnce(): Promise<void> {
    if (this.#hasCleanedScratch) return;
    const { node, local } = this.#member;
    const { dataDir } = await temporaryDestinationOf(node.config, local, "test");
    await removeTemporaryInstance(dataDir).catch((error) =>
      LOG.warning("test_restore_cleanup_failed", "Could not remove the files of an earlier test restore", {
        reason: messageOf(error),
      })
    );
    this.#hasCleanedScratch = true;
  }

  /** Closes the connections to the repository. Call it only after the last WAL upload. */
  close(): void {
    this.#monitor.close();
  }
}
