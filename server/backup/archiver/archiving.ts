/**
 * Wires together the parts of the backup service that use the repository. `service.ts` imports this module lazily, so a
 * cluster without backups never loads them.
 *
 * @module
 */
import { messageOf, numbersBetween } from "../../../base/mod.ts";
import type { AgentPorts } from "../../../pg/agent/mod.ts";
import {
  type ArchivedWal,
  damageOf,
  NO_ARCHIVE,
  openArchivedWal,
  Ownership,
  type WalArchive,
  type WalHistory,
} from "../../../pg/backup/archive/mod.ts";
import { removeTemporaryInstance, segmentFileName } from "../../../pg/backup/postgres/mod.ts";
import { branchesOf, type ClusterState, continuesTimeline, grantOf } from "../../../pg/cluster/mod.ts";
import { segmentOf, type WalFile } from "../../../pg/instance/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { storeKeys } from "../key_files.ts";
import { archiveOfDatabase, type BackupMember, type Step } from "../member.ts";
import type { KvSnapshot } from "../repository/kv_snapshot.ts";
import { RepositoryMonitor } from "../repository/monitor.ts";
import { temporaryDestinationOf } from "../scratch_directories.ts";
import { Archiver } from "./archiver.ts";
import type { WalBacklog } from "../backlog/backlog.ts";
import { ClusterRecorder } from "./cluster_recorder.ts";
import { runAssignedJob } from "./job_runner.ts";
import { manageArchive } from "./lifecycle.ts";
import { Scheduler } from "./scheduler.ts";

const LOG = logger("backup");
/** How many segments a standby fetches from the archive per call, in parallel. */
const MAX_SEGMENTS = 4;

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

function readSegmentFiles(
  wal: ArchivedWal,
  segments: readonly number[],
): Promise<WalFile[]> {
  return Promise.all(segments.map(async (segment) => ({
    name: segmentFileName(wal, segment),
    bytes: await wal.readSegment(segment, (segment + 1) * wal.segmentBytes),
  })));
}

/** A node's repository work: the background steps, and reading archived WAL for a standby. */
export class Archiving {
  /** Each runs in a loop of its own. */
  readonly steps: Readonly<Record<string, Step>>;
  readonly archiver: Archiver;
  readonly #member: BackupMember;
  readonly #monitor: RepositoryMonitor;
  /** The cached WAL listing. Listing is slow, so it is reused for as long as it has the requested WAL. */
  #listed: { readonly epoch: number; readonly wal: ArchivedWal } | null = null;
  /** The key ring that was last written to this node's file. */
  #storedKeys = NO_ARCHIVE.keys;
  #hasCleanedScratch = false;

  constructor(member: BackupMember, backlog: WalBacklog, exportKeys: () => KvSnapshot) {
    const monitor = new RepositoryMonitor(member);
    const ownership = createOwnership(member, monitor);
    const archiver = new Archiver(member, monitor, backlog, ownership);
    const scheduler = new Scheduler(member, monitor, backlog, ownership);
    const recorder = new ClusterRecorder(member, monitor, ownership);

    this.#member = member;
    this.#monitor = monitor;
    this.archiver = archiver;
    this.steps = {
      keys: () => this.#storeNewKeys(),
      target: () => monitor.run(),
      archive: member.step("primary", (serving) => manageArchive(member, serving, backlog.limitBytes)),
      claim: member.step("primary", async ({ epoch }) => {
        const { archive } = member.state();
        if (archive?.epoch === epoch) await ownership.renewIfDue(archive);
      }),
      upload: member.step("primary", (serving) => archiver.run(serving)),
      cluster: member.step("primary", (serving) => recorder.run(serving)),
      schedule: member.step("primary", (serving) => scheduler.run(serving)),
      tend: member.step("primary", (serving) => scheduler.maintainRepository(serving)),
      expire: member.step("primary", (serving) => scheduler.expireFormer(serving)),
      job: async () => {
        await this.#cleanScratchOnce();
        await runAssignedJob(member, monitor, exportKeys);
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
      LOG.warning("The copy of an earlier test restore could not be removed", { why: messageOf(error) })
    );
    this.#hasCleanedScratch = true;
  }

  async #openWal(archive: WalArchive, history: WalHistory): Promise<ArchivedWal> {
    const repository = await this.#monitor.require(archive);
    return await openArchivedWal(repository.archive(archive.id), history, archive.segmentBytes);
  }

  close(): void {
    this.#monitor.close();
  }

  /** Reads archived segments for a standby whose upstream no longer has them (R41). */
  readonly readArchivedWal: AgentPorts["readArchivedWal"] = async (epoch, fromLsn, toLsn) => {
    const archive = archiveOfDatabase(this.#member.node.machine);
    if (archive === null) return [];
    const { segmentBytes } = archive;
    const first = segmentOf(fromLsn, segmentBytes);
    const wanted = [...numbersBetween(first, first + MAX_SEGMENTS)].filter((segment) => segment * segmentBytes < toLsn);

    const availableIn = ({ stretches }: ArchivedWal): number[] => {
      const { endLsn = 0 } = stretches.findLast(({ startLsn }) => startLsn <= first * segmentBytes) ?? {};
      return wanted.filter((segment) => (segment + 1) * segmentBytes <= endLsn);
    };
    if (this.#listed?.epoch !== epoch || availableIn(this.#listed.wal).length === 0) {
      this.#listed = { epoch, wal: await this.#openWal(archive, historyOfEpoch(this.#member.ha.state(), epoch)) };
    }

    const { wal } = this.#listed;
    return await readSegmentFiles(wal, availableIn(wal)).catch((error) => {
      // Damaged WAL counts as absent. damageOf() rethrows other errors, such as an outage, which are worth waiting for.
      LOG.warning("Archived WAL can't be used", { why: damageOf(error).message });
      return [];
    });
  };
}

/** Derives an epoch's history from the committed grants. It excludes what a deposed primary archived beyond a fork. */
function historyOfEpoch(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()]
    .toReversed()
    .flatMap((ancestor) => grantOf(state, ancestor) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, index) => ({ timeline, beginLsn: index === 0 ? 0 : startLsn }));
}
