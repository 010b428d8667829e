/**
 * Decides how long to wait for a WAL segment that no node provides. A node that is down may still have it, so the wait
 * is longer while there is one. Afterwards the segment is skipped, which leaves a gap in the archive.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import type { WalArchive } from "../../../pg/backup/archive/mod.ts";
import { archivingMembers, type BackupMember } from "../member.ts";
import { declareGap } from "./lifecycle.ts";

/** How long to wait for a segment that no node provides, before declaring a gap. All later WAL waits too. */
const MISSING_WAIT_MS = { someDown: 300_000, allServing: 20_000 };

/** One primary's wait for missing WAL. */
export class MissingWalWait {
  /** Since when WAL has been missing, and since when all nodes have been available to provide it. */
  #wait: { readonly sinceMs: number; readonly allServingSinceMs: number } | null = null;

  constructor(private readonly member: BackupMember) {}

  /** Ends the wait after a successful upload. A gap does not end it, so consecutive missing segments share one wait. */
  reset(): void {
    this.#wait = null;
  }

  /** Skips the WAL up to `toLsn` if the wait is over. Until then, throws an error with advice for the operator. */
  async skipOrThrow(archive: WalArchive, toLsn: Lsn): Promise<void> {
    const { member } = this;
    const nowMs = member.node.clock.nowMs();
    const areAllServing = archivingMembers(member.ha.state()).every((id) => member.roleIn(archive.epoch, id) !== null);
    const sinceMs = this.#wait?.sinceMs ?? nowMs;
    // The short wait restarts whenever a node is not serving. The long one runs from the first miss.
    const allServingSinceMs = this.#wait && areAllServing ? this.#wait.allServingSinceMs : nowMs;
    this.#wait = { sinceMs, allServingSinceMs };

    const isLongWaitOver = nowMs - sinceMs >= MISSING_WAIT_MS.someDown;
    const isShortWaitOver = nowMs - allServingSinceMs >= MISSING_WAIT_MS.allServing;
    if (isLongWaitOver || isShortWaitOver) {
      return await declareGap(member, archive, toLsn, "the WAL was not found on any reachable node");
    }
    const minutes = MISSING_WAIT_MS.someDown / 60_000;
    throw new Error(
      `The WAL after ${formatLsn(archive.position.lsn)} was not found on any reachable node. ` +
        `Start any stopped nodes within ${minutes} minutes, or that WAL will be skipped`,
    );
  }
}
