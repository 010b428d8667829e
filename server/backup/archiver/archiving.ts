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
import { Archiver, manageArchive } from "./archiver.ts";
import type { WalBacklog } from "./backlog.ts";
import { ClusterRecorder } from "../repository/cluster_records.ts";
import { runAssignedJob } from "./jobs.ts";
import { archiveOfDatabase, type BackupMember, type Step, storeKeys } from "../member.ts";
import type { KeySnapshot } from "../repository/saved_keys.ts";
import { Scheduler } from "./scheduler.ts";
import { temporaryDestinationOf } from "../scratch_directories.ts";
import { RepositoryMonitor } from "../repository/verification.ts";

const LOG = logger("backup");
/** How many segments one call reads, all at once. */
const MAX_SEGMENTS = 4;

function createOwnership(member: BackupMember, targets: RepositoryMonitor): Ownership {
  return new Ownership({
    nowMs: () => member.node.clock.nowMs(),
    randomNonce: () => crypto.randomUUID(),
    archive: () => member.state().archive,
    propose: (command) => member.propose(command),
    openStore: async (archive) => (await targets.require(archive)).archive(archive.id),
    confirmRepository: async (archive) => await (await targets.require(archive)).confirm(),
  });
}

/** Reads some segments at once. */
function readSegmentFiles(
  wal: ArchivedWal,
  segments: readonly number[],
): Promise<WalFile[]> {
  return Promise.all(segments.map(async (segment) => ({
    name: segmentFileName(wal, segment),
    bytes: await wal.readSegment(segment, (segment + 1) * wal.segmentBytes),
  })));
}

/** A member's work with the backup target. Its code is loaded only in a cluster that has had one. */
export class Archiving {
  /** Each runs in a loop of its own. */
  readonly steps: Readonly<Record<string, Step>>;
  readonly archiver: Archiver;
  readonly #member: BackupMember;
  readonly #targets: RepositoryMonitor;
  /** Listing an archive is slow, so a listing is used for as long as it has what is asked for. */
  #listed: { readonly epoch: number; readonly wal: ArchivedWal } | null = null;

  constructor(member: BackupMember, backlog: WalBacklog, exportKeys: () => KeySnapshot) {
    const { local, node: { config } } = this.#member = member;
    const targets = this.#targets = new RepositoryMonitor(member);
    const ownership = createOwnership(member, targets);
    const archiver = this.archiver = new Archiver(member, targets, backlog, ownership);
    const scheduler = new Scheduler(member, targets, backlog, ownership);
    const recorder = new ClusterRecorder(member, targets, ownership);
    let keptKeys = NO_ARCHIVE.keys;
    let isClean = false;
    this.steps = {
      async keys(): Promise<void> {
        const { keys } = member.state();
        if (keys !== keptKeys) await storeKeys(config.node.dataDir, keys);
        keptKeys = keys;
      },
      target: () => targets.run(),
      archive: member.step("primary", (copy) => manageArchive(member, copy, backlog.limitBytes)),
      claim: member.step("primary", async ({ epoch }) => {
        const { archive } = member.state();
        if (archive?.epoch === epoch) await ownership.renewIfDue(archive);
      }),
      upload: member.step("primary", (copy) => archiver.run(copy)),
      cluster: member.step("primary", (copy) => recorder.run(copy)),
      schedule: member.step("primary", (copy) => scheduler.run(copy)),
      tend: member.step("primary", (copy) => scheduler.maintainRepository(copy)),
      expire: member.step("primary", (copy) => scheduler.expireFormer(copy)),
      async job(): Promise<void> {
        // A scratch directory that can't be used must not keep backups from being made.
        if (!isClean) {
          await removeTemporaryInstance((await temporaryDestinationOf(config, local, "test")).dataDir).catch((error) =>
            LOG.warning("The copy of an earlier test restore could not be removed", { why: messageOf(error) })
          );
        }
        isClean = true;
        await runAssignedJob(member, targets, exportKeys);
      },
    };
  }

  async #openWal(archive: WalArchive, history: WalHistory): Promise<ArchivedWal> {
    const target = await this.#targets.require(archive);
    return await openArchivedWal(target.archive(archive.id), history, archive.segmentBytes);
  }

  close(): void {
    this.#targets.close();
  }

  /** Lets a standby take the WAL that its upstream has removed from the archive (R41). */
  readonly readArchivedWal: AgentPorts["readArchivedWal"] = async (epoch, fromLsn, toLsn) => {
    const archive = archiveOfDatabase(this.#member.node.machine);
    if (archive === null) return [];
    const { segmentBytes } = archive;
    const first = segmentOf(fromLsn, segmentBytes);
    const wanted = [...numbersBetween(first, first + MAX_SEGMENTS)].filter((segment) => segment * segmentBytes < toLsn);
    const foundIn = ({ stretches }: ArchivedWal): number[] => {
      const { endLsn = 0 } = stretches.findLast(({ startLsn }) => startLsn <= first * segmentBytes) ?? {};
      return wanted.filter((segment) => (segment + 1) * segmentBytes <= endLsn);
    };
    if (this.#listed?.epoch !== epoch || foundIn(this.#listed.wal).length === 0) {
      this.#listed = { epoch, wal: await this.#openWal(archive, historyOfEpoch(this.#member.ha.state(), epoch)) };
    }
    const { wal } = this.#listed;
    return await readSegmentFiles(wal, foundIn(wal)).catch((error) => {
      // Only a target that is away is worth waiting for.
      LOG.warning("Archived WAL can't be used", { why: damageOf(error).message });
      return [];
    });
  };
}

/** An epoch's history by the committed grants. What a deposed primary archived beyond a fork is not in it. */
function historyOfEpoch(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()]
    .toReversed()
    .flatMap((one) => grantOf(state, one) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, at) => ({ timeline, beginLsn: at === 0 ? 0 : startLsn }));
}
