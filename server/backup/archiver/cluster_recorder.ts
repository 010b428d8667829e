/**
 * Keeps the archive's records of the configuration and API tokens up to date. Runs on the primary.
 *
 * @module
 */
import { isEncrypting, type Ownership } from "../../../pg/backup/archive/mod.ts";
import { TOKENS } from "../../platform/tokens.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import { type RecordedState, updateClusterRecords } from "../repository/cluster_records.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";

const CHECK_INTERVAL_MS = 3_600_000;

/** Writes a record after each change. Without changes it checks the records once an hour, to replace lost copies. */
export class ClusterRecorder {
  /** The inputs of the last update. Replicated state is immutable, so they are compared by identity. */
  #recorded: readonly unknown[] = [];
  #dueMs = 0;

  constructor(
    private readonly member: BackupMember,
    private readonly monitor: RepositoryMonitor,
    private readonly ownership: Ownership,
  ) {}

  async run({ epoch }: ServingInstance): Promise<void> {
    const { ha, node } = this.member;
    const { archive, keys } = this.member.state();
    if (archive?.epoch !== epoch) return;

    const { configs, encrypts } = this.#state();
    const inputs = [archive.id, epoch, keys.at(-1)?.id, configs, node.state(TOKENS), encrypts];
    if (node.clock.nowMs() < this.#dueMs && inputs.every((input, index) => input === this.#recorded[index])) return;

    const repository = await this.monitor.require(archive);
    await this.ownership.requireForUpload(archive);
    const starts = archive.backups.map(({ startedAtMs }) => startedAtMs);
    // Confirming with the leader keeps a deposed primary from recording an outdated state.
    await updateClusterRecords(repository.archive(archive.id), () => ha.confirm().then(() => this.#state()), {
      neededFromMs: starts.length > 0 ? Math.min(...starts) : archive.beganAtMs,
      nowMs: Date.now(),
    });
    await repository.confirm();

    this.#recorded = inputs;
    this.#dueMs = node.clock.nowMs() + CHECK_INTERVAL_MS;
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
