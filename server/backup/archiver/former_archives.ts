/**
 * Expires the archives from before major upgrades. Deleting one may take long, so this runs in its own loop on the
 * primary. An archive is first marked as expired in the replicated state, then deleted, and then forgotten, so another
 * primary can resume after any step.
 *
 * @module
 */
import { invariant } from "../../../base/mod.ts";
import { checkClaim, dueFormerArchive } from "../../../pg/backup/archive/mod.ts";
import { activeUpgrade } from "../../../pg/cluster/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { ServingInstance } from "../member.ts";
import type { ArchiverContext } from "./upload_session.ts";

const LOG = logger("backup");

/** Takes the next step for one former archive, if any is due. */
export async function advanceFormerArchiveExpiry(
  { member, monitor, ownership }: ArchiverContext,
  { epoch }: ServingInstance,
): Promise<void> {
  const { archive, former } = member.state();
  const policy = member.policy();
  const hasResumedArchive = archive?.epoch === epoch;
  if (!archive || !hasResumedArchive) return;
  // Nothing expires without a retention policy, or while a major upgrade is in progress.
  if (policy === null || activeUpgrade(member.ha.state())) return;

  // Finish a pending deletion before expiring another archive.
  const old = former.find(({ isExpired }) => isExpired) ?? dueFormerArchive(member.state(), policy, Date.now());
  if (!old) return;

  await ownership.requireForDeletion(archive);
  const repository = await monitor.require(archive);
  if (!old.isExpired) {
    // This cluster may be an upgraded clone whose original still writes to that archive. The original has then
    // superseded our claim (the object that names the writer), and we must forget the archive without deleting it.
    const hasOtherWriter = await checkClaim(repository.archive(old.id), old.claim) === "lost";
    // After either command, nobody can mark one of its backups to keep.
    return await member.propose({ type: hasOtherWriter ? "forget" : "expire", epoch, archive: old.id });
  }

  invariant(old.id !== archive.id, `the current archive ${old.id} is listed as a former one`);
  const backupIds = [...old.garbage, ...old.jobs.map(({ id }) => id)];
  await repository.archive(old.id).run("remove_archive", { backupIds });
  // Deletions in an unmounted directory appear to succeed, so check the mount before forgetting the archive.
  await repository.confirm();
  await member.propose({ type: "forget", epoch, archive: old.id });
  LOG.info("archive_expired", "Archive of a previous major version expired", { archive: old.id });
}
