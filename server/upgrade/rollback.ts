/**
 * The preflight checks for rolling back a major upgrade. A rollback returns to the standby that was kept on the old
 * version, and discards every commit made on the new one.
 *
 * @module
 */
import { type Lsn, nullIf } from "../../base/mod.ts";
import { currentPrimary, type Upgrade } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { MemberCall } from "../platform/member_call.ts";

/** Counting more WAL than this would keep the operator waiting. */
const MAX_COUNTED_BYTES = 256 * 1024 * 1024;

const CALL_TIMEOUT_MS = 8000;

/** Registers the remote calls that the checks need, and makes them. */
export class RollbackChecks {
  /** Counts the commits in a member's WAL from an LSN on; null if they cannot be counted. */
  readonly #countCommits: MemberCall<Lsn, number | null>;
  /** Takes the old version's system identifier, and returns why that data directory is unusable, or null. */
  readonly #findBlocker: MemberCall<string | null, string | null>;

  constructor(private readonly ha: Ha) {
    const options = { timeoutMs: CALL_TIMEOUT_MS };
    this.#countCommits = new MemberCall(ha.node, "count_commits", async (fromLsn: Lsn) => {
      const counted = await ha.requireInstance().wal.countDiscardedWal(fromLsn);
      return counted?.commits ?? null;
    }, options);
    this.#findBlocker = new MemberCall(
      ha.node,
      "way_back",
      (systemId: string | null) => ha.requireLocal().upgrade.findRollbackBlocker(systemId),
      options,
    );
  }

  /** Throws unless a standby was kept on the old version, and confirms that it can take over. */
  async requireUsableStandby(upgrade: Upgrade): Promise<void> {
    const standby = upgrade.kept;
    if (!standby) {
      throw new Problem(
        "conflict",
        "Cannot roll back: no standby was kept on the old version. Restore a backup from before the upgrade",
      );
    }

    const oldSystemId = upgrade.former?.systemId ?? null;
    const blocker = await this.#findBlocker.ask(standby.id, oldSystemId).catch((error) => {
      if (error instanceof Problem) return "the node is unreachable";
      throw error;
    });
    if (blocker === null) return;
    throw new Problem(
      "conflict",
      `Cannot roll back to the old version on ${this.ha.node.nameOf(standby.id)}: ${blocker}. ` +
        "Fix the problem, or stay on the new version with pgraft ctl upgrade finish",
    );
  }

  /** Counts the commits that a rollback would discard; null if that is unknown or too expensive. */
  async countNewCommits(): Promise<number | null> {
    const state = this.ha.state();
    const primary = currentPrimary(state);
    // A grant records a promotion. The upgrade resets the list to a single entry for pg_upgrade's output, so the
    // second entry marks where the first primary of the new version began to write.
    const newVersionStartLsn = state.grants[1]?.startLsn;
    if (!primary || newVersionStartLsn === undefined) return null;

    const endLsn = this.ha.reports.report(primary.id)?.primary?.flushLsn;
    if (endLsn === undefined || endLsn - newVersionStartLsn > MAX_COUNTED_BYTES) return null;
    // The count only informs the operator, so an unreachable primary must not prevent the rollback.
    return await this.#countCommits.ask(primary.id, newVersionStartLsn).catch(nullIf(Problem));
  }
}
