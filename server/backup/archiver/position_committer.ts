/**
 * Records in the Raft log how far WAL has been uploaded. This happens in the background, so that no upload waits for a
 * quorum.
 *
 * @module
 */
import type { ArchivedPosition, WalArchive, WalWriter } from "../../../pg/backup/archive/mod.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import type { BackupMember } from "../member.ts";

const LOG = logger("backup");

/** The uploader whose position is committed. */
interface PositionSource {
  readonly writer: WalWriter;
  /** The archive's replicated state, or null once this node no longer writes to it. */
  currentArchive(): WalArchive | null;
}

/** Keeps at most one commit in flight. */
export class PositionCommitter {
  #isCommitting = false;

  constructor(private readonly member: BackupMember) {}

  /** Starts a commit of the source's position, unless one is in flight. */
  schedule(source: PositionSource): void {
    const { node } = this.member;
    const archive = source.currentArchive();
    if (!archive || this.#isCommitting || node.signal.aborted) return;

    const position = source.writer.positionIn(archive);
    this.#isCommitting = true;
    node.background.spawn(async () => {
      // Any failure is harmless, because a later round commits the position again.
      await this.#commit(archive, position).catch(logAtDebug("Could not commit the archived WAL position"));
      this.#isCommitting = false;
      // Catch up with the uploads that finished meanwhile. This relies on the writer returning the same object for as
      // long as its position is unchanged.
      if (source.writer.positionIn(archive) !== position) this.schedule(source);
    });
  }

  async #commit(archive: WalArchive, position: ArchivedPosition): Promise<void> {
    const { id, epoch, movedAtClaim } = archive;
    await this.member.propose({ type: "advance", epoch, archive: id, movedAtClaim, to: position });
    const wasFailing = archive.trouble !== null;
    if (wasFailing) LOG.info("wal_archiving_resumed", "WAL archiving resumed");
  }
}
