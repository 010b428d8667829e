import { messageOf } from "../../base/mod.ts";
import type { AgentPorts } from "../../pg/agent/mod.ts";
import {
  openArchivedWal,
  planRestore,
  trustedBackup,
} from "../../pg/archive/mod.ts";
import { restoreForStandby } from "../../pg/backup/mod.ts";
import { grantOf } from "../../pg/cluster/mod.ts";
import { logger } from "../observe/mod.ts";
import type { BackupMember } from "./member.ts";
import type { TargetCheck } from "./target_check.ts";

const LOG = logger("backup");

/** Lets a clone take the newest backup, if it is of this epoch and the primary still has all WAL since its start. */
export function createArchiveClone(
  { config, ha, state, binaries }: BackupMember,
  targets: TargetCheck,
): AgentPorts["copyFromArchive"] {
  // If that copy is of no use, the next one comes from the primary.
  let triedEpoch = 0;
  return async (epoch, dataDir, signal) => {
    const { archive } = state();
    const backup = archive && trustedBackup(archive);
    const grant = grantOf(ha.state(), epoch);
    if (
      !config.backup.useForClones || !backup ||
      backup.timeline !== grant?.timeline || triedEpoch === epoch
    ) return false;
    if (
      backup.startLsn <
        (ha.reports.report(grant.winner.id)?.oldestLsn ?? Infinity)
    ) return false;
    triedEpoch = epoch;
    try {
      const store = (await targets.require(archive)).archive(archive.id);
      const { backups, history, segmentBytes } = archive;
      // The catalog and the history are the replicated ones, not the target's.
      const wal = await openArchivedWal(store, history, segmentBytes);
      const plan = await planRestore(
        { store, backups, wal, refused: [] },
        { kind: "lsn", lsn: backup.endLsn },
      );
      if (plan?.backup !== backup) return false;
      await restoreForStandby(plan, {
        binaries,
        dataDir,
        signal,
        purpose: "node",
        onProgress: () => {},
      });
      LOG.info("The copy came from the archive", { backup: backup.id });
      return true;
    } catch (error) {
      signal.throwIfAborted();
      LOG.warning("The archive gave no copy, so a member does", {
        why: messageOf(error),
      });
      return false;
    }
  };
}
