import { messageOf, numbersBetween } from "../../base/mod.ts";
import type { AgentPorts } from "../../pg/agent/mod.ts";
import {
  type ArchivedWal,
  damageOf,
  Heartbeats,
  NO_ARCHIVE,
  type ObjectStore,
  openArchivedWal,
  type WalArchive,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { removeTemporaryCopy, segmentFileName } from "../../pg/backup/mod.ts";
import { branchesOf, type ClusterState, continuesTimeline, grantOf } from "../../pg/cluster/mod.ts";
import { segmentOf, type WalFile } from "../../pg/instance/mod.ts";
import { LOST_SITE } from "../members/lost_site.ts";
import { logger } from "../platform/observe/logger.ts";
import { Archiver, manageArchive } from "./archiver.ts";
import type { WalBacklog } from "./backlog.ts";
import { ClusterRecorder } from "./cluster_records.ts";
import { runOwnJob } from "./jobs.ts";
import { archiveOfDatabase, type BackupMember, keepKeys, randomId, type Step } from "./member.ts";
import { offerOwnTarget, takeOffer } from "./offer.ts";
import { writeRemovalNotices } from "./removal_notice.ts";
import type { KeySnapshot } from "./saved_keys.ts";
import { Scheduler } from "./scheduler.ts";
import { temporaryDestinationOf } from "./scratch_directories.ts";
import { TargetCheck } from "./target_check.ts";

const LOG = logger("backup");
/** How many segments one call reads, all at once. */
const MAX_SEGMENTS = 4;

function createHeartbeats(member: BackupMember, targets: TargetCheck): Heartbeats {
  return new Heartbeats({
    nowMs: () => member.node.clock.nowMs(),
    wallMs: Date.now,
    randomId,
    archive: () => member.state().archive,
    propose: (command) => member.propose(command),
    async withStore<T>(archive: WalArchive, run: (store: ObjectStore) => Promise<T>): Promise<T> {
      const target = await targets.require(archive);
      const result = await run(target.archive(archive.id));
      await target.confirm();
      return result;
    },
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
  /** Whether the target has answered once that it has no notice of removal for this node. */
  hasSoughtRemoval = false;
  readonly #member: BackupMember;
  readonly #targets: TargetCheck;
  /** Listing an archive is slow, so a listing is used for as long as it has what is asked for. */
  #listed: { readonly epoch: number; readonly wal: ArchivedWal } | null = null;

  constructor(member: BackupMember, backlog: WalBacklog, exportKeys: () => KeySnapshot) {
    const { ha, local, node: { config } } = this.#member = member;
    const targets = this.#targets = new TargetCheck(member);
    const heartbeats = createHeartbeats(member, targets);
    const archiver = new Archiver(member, targets, backlog, heartbeats);
    const scheduler = new Scheduler(member, targets, backlog, heartbeats);
    const recorder = new ClusterRecorder(member, targets, heartbeats);
    let keptKeys = NO_ARCHIVE.keys;
    let announcedEpoch = 0;
    let isClean = false;
    let hasOffered = false;
    this.steps = {
      async keys(): Promise<void> {
        const { keys } = member.state();
        if (keys !== keptKeys) await keepKeys(config.node.dataDir, keys);
        keptKeys = keys;
      },
      async target(): Promise<void> {
        hasOffered ||= await offerOwnTarget(ha, (archive) => targets.reaches(archive));
        await takeOffer(ha);
        await targets.run();
      },
      removal: () => this.#seekRemoval(),
      // The target may have been away during the recovery.
      notices: member.step("primary", async () => {
        const [lost, { archive }] = [ha.node.state(LOST_SITE), member.state()];
        if (!lost || !archive || lost.epoch === announcedEpoch) return;
        await writeRemovalNotices(
          (await targets.require(archive)).store,
          lost.members,
          archive.branch,
        );
        announcedEpoch = lost.epoch;
      }),
      archive: member.step("primary", (copy) => manageArchive(member, copy)),
      heartbeat: member.step("primary", async ({ epoch }) => {
        const { archive } = member.state();
        if (archive?.epoch === epoch) await heartbeats.beatIfDue(archive);
      }),
      upload: member.step("primary", (copy) => archiver.run(copy)),
      cluster: member.step("primary", (copy) => recorder.run(copy)),
      schedule: member.step("primary", (copy) => scheduler.run(copy)),
      tend: member.step("primary", (copy) => scheduler.tendTarget(copy)),
      expire: member.step("primary", (copy) => scheduler.expireFormer(copy)),
      async job(): Promise<void> {
        // A scratch directory that can't be used must not keep backups from being made.
        if (!isClean) {
          await removeTemporaryCopy((await temporaryDestinationOf(config, local, "test")).dataDir).catch((error) =>
            LOG.warning("The copy of an earlier test restore could not be removed", { why: messageOf(error) })
          );
        }
        isClean = true;
        await runOwnJob(member, targets, exportKeys);
      },
    };
  }

  async #seekRemoval(): Promise<void> {
    const { archive } = this.#member.state();
    if (!archive || !this.#member.isCutOff) return;
    await this.#targets.require(archive);
    this.hasSoughtRemoval = true;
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
