/**
 * Expires the archives from before major upgrades. Deleting one may take long, so this runs in its own loop on the
 * primary. An archive is first marked as expired in the replicated state, then deleted, and then forgotten, so another
 * primary can resume after any step.
 *
 * @module
 */
import { invariant } from "../../../base/mod.ts";
import { checkClaim, dueFormerArchive, removeArchive } from "../../../pg/backup/archive/mod.ts";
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
  if (archive?.epoch !== epoch || policy === null || activeUpgrade(member.ha.state())) return;
  const old = former.find(({ isExpired }) => isExpired) ?? dueFormerArchive(member.state(), policy, Date.now());
  if (!old) return;

  await ownership.requireForDeletion(archive);
  const repository = await monitor.require(archive);
  if (!old.isExpired) {
    // This cluster may be an upgraded copy, whose original still writes to that archive. Then we only forget it.
    const isLost = await checkClaim(repository.archive(old.id), old.claim) === "lost";
    // After either command, nobody can mark one of its backups to keep.
    return await member.propose({ type: isLost ? "forget" : "expire", epoch, archive: old.id });
  }

  invariant(old.id !== archive.id, `the current archive ${old.id} is listed as a former one`);
  await removeArchive(repository.archive(old.id), old);
  await repository.confirm();
  await member.propose({ type: "forget", epoch, archive: old.id });
  LOG.info("An archive from before a major upgrade has expired", { archive: old.id });
}
