/**
 * The plain, unauthenticated objects at the top of a repository.
 *
 * The marker names the format and the owning cluster, and has a random ID. Nodes compare that ID to verify that they
 * see the same repository, and its absence reveals an unmounted directory. An end notice records that the cluster has
 * moved on from an archive.
 *
 * @module
 */
import * as v from "valibot";
import { type ObjectStore, oldFormatError } from "../../../pg/backup/archive/mod.ts";

/** The part of a repository's access that needs no keys. */
interface RawRepository {
  readonly name: string;
  readonly raw: ObjectStore;
}

export const REPOSITORY_FORMAT = 2;
export const MARKER_KEY = "pgraft-target.json";
const END_NOTICES_FOLDER = "ended";
const MAX_END_NOTICE_CHARS = 500;
const MARKER = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({ format: v.picklist([1, REPOSITORY_FORMAT]), id: v.string(), cluster: v.string() }),
);

/** What every later format keeps in its marker, so that this build can say which version it needs. */
const NEWER_MARKER = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({
    format: v.pipe(v.number(), v.minValue(REPOSITORY_FORMAT + 1)),
    since: v.pipe(v.string(), v.regex(/^[\w.-]{1,40}$/)),
  }),
);

/** Returns null if there is no marker. */
async function readMarkerText({ raw }: RawRepository): Promise<string | null> {
  const bytes = await raw.read(MARKER_KEY);
  return bytes === null ? null : new TextDecoder().decode(bytes);
}

/** Throws for a valid marker of an older or newer format. A malformed marker is left to the caller. */
function refuseOtherFormat(name: string, markerText: string): void {
  const known = v.safeParse(MARKER, markerText);
  if (known.success && known.output.format < REPOSITORY_FORMAT) throw oldFormatError(name);

  const newer = v.safeParse(NEWER_MARKER, markerText);
  if (!newer.success) return;
  const { format, since } = newer.output;
  throw new Error(`${name} has backups of format ${format}, which require pgraft ${since} or later. Upgrade pgraft`);
}

/** Throws if the marker names a format that this build can't read. A missing or damaged marker is accepted. */
export async function requireKnownFormat(access: RawRepository): Promise<void> {
  const text = await readMarkerText(access);
  if (text !== null) refuseOtherFormat(access.name, text);
}

/** Reads the marker, or returns null if there is none. Throws if it is damaged or has another format. */
export async function readMarker(access: RawRepository): Promise<v.InferOutput<typeof MARKER> | null> {
  const text = await readMarkerText(access);
  if (text === null) return null;
  refuseOtherFormat(access.name, text);

  const { success, output } = v.safeParse(MARKER, text);
  if (success) return output;
  throw new Error(`${MARKER_KEY} in ${access.name} is corrupted. Replace the file with an intact copy`);
}

/** Says that the cluster no longer writes to an archive in this location. */
export interface EndNotice {
  readonly archive: string;
  /** The new repository, or empty if backups were turned off. */
  readonly next: string;
  /** The first claim with which the archive may continue in a copy. Null if it has ended everywhere. */
  readonly movedAtClaim: number | null;
}

function endNoticeKey(archive: string): string {
  return `${END_NOTICES_FOLDER}/${archive}`;
}

export function removeEndNotice({ raw }: RawRepository, archive: string): Promise<void> {
  return raw.remove(endNoticeKey(archive));
}

/** Records that the cluster has left an archive. */
export async function writeEndNotice(
  { raw }: RawRepository,
  { archive, next, movedAtClaim }: EndNotice,
): Promise<void> {
  const where = next === "" ? "without backups" : `in ${next}`;
  const text = `The cluster stopped writing to this archive at ${new Date().toISOString()}, and continued ${where}`;
  const lines = movedAtClaim === null ? [text] : [text, movedAtClaim];
  // The location may have the notice of an earlier move.
  await raw.remove(endNoticeKey(archive));
  await raw.create(endNoticeKey(archive), new TextEncoder().encode(lines.join("\n")));
}

/**
 * Reads an archive's end notice, if any. It needs no authentication: a forged one only makes a restore need a flag.
 *
 * @param newestClaim The claim of the newest WAL folder. WAL from after a move shows that the archive continues here:
 * the notice was copied along, or the cluster has come back, or both locations are the same storage.
 */
export async function readEndNotice(
  { raw }: RawRepository,
  archive: string,
  newestClaim: number,
): Promise<string | null> {
  const bytes = await raw.read(endNoticeKey(archive));
  if (bytes === null) return null;
  const [text = "", movedAtClaim] = new TextDecoder().decode(bytes).split("\n");
  if (movedAtClaim && newestClaim >= Number(movedAtClaim)) return null;
  // The text is untrusted and is shown to the operator, so limit it to a short line of printable ASCII.
  return text.slice(0, MAX_END_NOTICE_CHARS).replace(/[^ -~]/g, "?");
}

/** The error for a repository whose marker has disappeared or changed. */
export function missingMarkerError(name: string): Error {
  return new Error(
    `${name} no longer contains this cluster's archive. Check that the repository is mounted. ` +
      `If it is, ${MARKER_KEY} was deleted or forged. ` +
      "Recover that file, or start over with pgraft ctl backup off and pgraft ctl backup setup",
  );
}
