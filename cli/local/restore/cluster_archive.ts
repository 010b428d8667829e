/**
 * Asks the local node about its cluster's archive before a restore into a temporary instance. The answers are
 * optional, so that the restore also works while the node is down.
 *
 * @module
 */
import { nullIf, parseLsn, pollUntil, systemClock } from "../../../base/mod.ts";
import type { RestoreTarget } from "../../../pg/backup/archive/mod.ts";
import type { RestoreChoice } from "../../../server/backup/restore/archive_search.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import type { CtlClient } from "../../ctl/client.ts";
import { CommandFailure } from "../../framework/failure.ts";

const UPLOAD_SLACK_MS = 5000;
const UPLOAD_POLL_MS = 250;

/** Returns null if the node is down or refuses the request. */
function fetchBackups(client: CtlClient): Promise<BackupsJson | null> {
  return client.call("GET /v1/backups").catch(nullIf(CommandFailure));
}

/** Whether the WAL that a restore needs, up to the time `neededMs`, is known not to be archived yet. */
function isUploadPending({ backups, archive }: BackupsJson, to: RestoreTarget, neededMs: number): boolean {
  const isBackup = to.kind === "name" && backups.some(({ id, name }) => id === to.name || name === to.name);
  // A completed backup needs no later WAL.
  if (isBackup) return false;

  const archivedMs = archive?.archived_at_ms ?? null;
  return archivedMs !== null && archivedMs < neededMs;
}

/** Waits for the next WAL upload if the target may lie in it, as when a table was dropped a moment ago. */
export async function waitForUpload(
  client: CtlClient,
  to: RestoreTarget,
  intervalMs: number,
  signal: AbortSignal,
  print: (text: string) => void,
): Promise<void> {
  // The time of an LSN or a name is unknown, so wait for all WAL that has been written until now.
  const neededMs = to.kind === "time" ? Math.min(Date.now(), to.atMs) : Date.now();
  const isArchived = await pollUntil(async () => {
    const response = await fetchBackups(client);
    // Without the node, progress cannot be observed. The restore then uses what the archive has.
    if (response === null) {
      print("Warning: Could not check WAL archiving on the local node, so the latest commits may be missing");
      return true;
    }
    if (!isUploadPending(response, to, neededMs)) return true;
    print("Waiting for the latest commits to be archived");
    return null;
  }, { clock: systemClock(), timeoutMs: intervalMs + UPLOAD_SLACK_MS, everyMs: UPLOAD_POLL_MS, signal });
  signal.throwIfAborted();
  if (!isArchived) print("Warning: WAL archiving is lagging, so the latest commits will not be searched or restored");
}

/**
 * Identifies this cluster's archive, because a clone of the cluster may write to the same repository. If the node does
 * not respond, the result is empty, and all archives are searched.
 */
export async function findClusterArchive(client: CtlClient, to: RestoreTarget): Promise<Partial<RestoreChoice>> {
  const response = await fetchBackups(client);
  if (response === null) return {};

  // A major upgrade starts a new archive, so an earlier time may be in a former one.
  const former = to.kind === "time" ? response.former_archives.findLast((archive) => covers(archive, to.atMs)) : null;
  const archive = former ?? response.archive;
  if (!archive) return {};

  const backups = former?.backups ?? response.backups;
  // What the cluster knows beyond the repository's contents. It lets the restore skip damaged backups, and reach a time
  // after the last upload if the cluster has been idle since. An `atMs` of 0 confirms no such time.
  const known = {
    archive: archive.id,
    timeline: "timeline" in archive ? archive.timeline : 0,
    lsn: parseLsn(archive.lsn) ?? 0,
    atMs: archive.archived_at_ms ?? 0,
    damaged: backups.filter(({ damage }) => damage !== null).map(({ id }) => id),
  };
  // A time before the first backup may be in the archive from which this cluster was restored.
  const precedesAllBackups = to.kind === "time" && backups.every(({ ended_at_ms }) => to.atMs < ended_at_ms);
  return precedesAllBackups ? { known } : { known, archive: archive.id };
}

/** Whether a former archive can restore a point in time. */
function covers(archive: BackupsJson["former_archives"][number], atMs: number): boolean {
  return atMs <= archive.archived_at_ms && archive.backups.some(({ ended_at_ms }) => ended_at_ms <= atMs);
}
