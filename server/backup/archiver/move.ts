/**
 * Moves the archive to a copy of its repository. A copy has the same marker, but lacks whatever was written after it
 * was taken. So the primary writes nothing there until it has committed the move, which makes an audit due.
 *
 * @module
 */
import { logger } from "../../platform/observe/logger.ts";
import type { ServingInstance } from "../member.ts";
import { beginArchive } from "./lifecycle.ts";
import type { ArchiverContext } from "./upload_session.ts";

const LOG = logger("backup");

/** Continues the archive in the configured repository, if that is a copy of the archive's. */
export async function moveArchive({ member, monitor }: ArchiverContext, serving: ServingInstance): Promise<void> {
  const { epoch } = serving;
  const { archive } = member.state();
  if (archive?.epoch !== epoch) return;
  const copy = monitor.copyOf(archive);
  if (copy === null) return;

  const { repository, location } = copy;
  const move = await repository.archive(archive.id).run("prepare_move", { archive });
  // An unmounted directory looks like a copy without backups.
  await repository.confirm();
  if (move === null) return await beginArchive(member, serving, { ...location, marker: archive.marker });

  await member.propose({ type: "move", epoch, archive: archive.id, atMs: Date.now(), ...location, ...move });
  LOG.info("archive_moved", "Moved the archive to a copy of its repository", {
    repository: location.target,
    archive: archive.id,
  });
}
