/**
 * Keeps the archive's records of the configuration, API tokens and kept backups up to date. Runs on the primary.
 *
 * @module
 */
import {
  checkClaim,
  isEncrypting,
  keptBackupIds,
  type Ownership,
  tenureOf,
  updateKeptMarks,
} from "../../../pg/backup/archive/mod.ts";
import { TOKENS } from "../../platform/tokens.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import { type RecordedState, updateClusterRecords } from "../repository/cluster_records.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";

const CHECK_INTERVAL_MS = 3_600_000;

/** Writes a record after each change. Without changes it checks the records once an hour, to replace lost copies. */
export class ClusterRecorder {
  /** The inputs of the last update. Replicated state is immutable, so they are compared by identity. */
  #lastInputs: readonly unknown[] = [];
  #nextCheckMs = 0;

  constructor(
    private readonly member: BackupMember,
    private readonly monitor: RepositoryMonitor,
    private readonly ownership: Ownership,
  ) {}

  async run({ epoch }: ServingInstance): Promise<void> {
    const { ha, node } = this.member;
    const { archive, former, keys } = this.member.state();
    if (archive?.epoch !== epoch) return;

    const { configs, encrypts } = this.#state();
    const kept = [...former, archive].flatMap(keptBackupIds).join();
    const inputs = [tenureOf(archive), keys.at(-1)?.id, configs, node.state(TOKENS), encrypts, kept];
    const isCheckDue = node.clock.nowMs() >= this.#nextCheckMs;
    const hasChanged = inputs.some((input, index) => input !== this.#lastInputs[index]);
    if (!isCheckDue && !hasChanged) return;

    const repository = await this.monitor.require(archive);
    await this.ownership.requireForUpload(archive);
    // No restore can target a time before the oldest backup, so earlier records may be removed.
    const backupStarts = archive.backups.map(({ startedAtMs }) => startedAtMs);
    const neededFromMs = backupStarts.length > 0 ? Math.min(...backupStarts) : archive.beganAtMs;
    // Confirming with the Raft leader keeps a deposed primary from recording an outdated state.
    const readState = (): Promise<RecordedState> => ha.confirm().then(() => this.#state());
    await updateClusterRecords(repository.archive(archive.id), readState, { neededFromMs, nowMs: Date.now() });
    await updateKeptMarks(repository.archive(archive.id), archive);
    for (const old of former) {
      // This cluster may be an upgraded clone whose original still writes to that archive.
      const store = repository.archive(old.id);
      if (await checkClaim(store, old.claim) !== "lost") await updateKeptMarks(store, old);
    }
    // The update counts only if the repository is still mounted.
    await repository.confirm();

    this.#lastInputs = inputs;
    this.#nextCheckMs = node.clock.nowMs() + CHECK_INTERVAL_MS;
  }

  #state(): RecordedState {
    const { ha, node } = this.member;
    return {
      configs: ha.state().configs,
      tokens: [...node.state(TOKENS).values()].filter(({ isSession }) => !isSession),
      encrypts: isEncrypting(this.member.state(), archivingMembers(ha.state())),
    };
  }
}
