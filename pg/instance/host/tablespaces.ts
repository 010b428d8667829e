/**
 * Creates and removes the tablespace directories of a data directory.
 *
 * During a clone, the old and the new data directory coexist and need the same tablespace location. The new one then
 * gets a subdirectory `pgraft-ID` there, which pgraft can later delete without touching anyone else's files.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import {
  currentUserAndGroup,
  destroyPath,
  type Expendable,
  listNames,
  messageOf,
  pathExists,
  randomId,
  readTextFileIfExists,
} from "../../../base/mod.ts";
import { readCatalogVersion } from "./control_file.ts";
import { createPrivateDir } from "./disk.ts";
import { InstanceError } from "./errors.ts";

/** The name of a subdirectory that pgraft has created in a tablespace location. */
const MANAGED_NAME = /^pgraft-[0-9a-f]{8}$/;
/** Marks an incomplete tablespace copy. It holds the path of the staging directory. */
export const UNFINISHED = "pgraft_unfinished_copy";

/** Lists the targets of a data directory's tablespace symlinks. */
export async function tablespaceLocations(dataDir: string): Promise<string[]> {
  const links = join(dataDir, "pg_tblspc");
  const locations: string[] = [];
  for (const name of await listNames(links)) {
    const { isSymlink } = await Deno.lstat(join(links, name));
    if (isSymlink) locations.push(await Deno.readLink(join(links, name)));
  }
  return locations;
}

/** The name of a data directory's subdirectory in each tablespace, such as `PG_15_202209061`. */
export async function versionDirectory(dataDir: string, major: number): Promise<string> {
  return `PG_${major}_${await readCatalogVersion(dataDir)}`;
}

/**
 * Creates a clone's directory for a tablespace, and returns its path: the source's location if that is empty on this
 * host, and otherwise a new subdirectory. Existing files are never overwritten.
 */
export async function makeLocation(location: string, staging: string): Promise<string> {
  // The source may itself be a clone. Do not nest subdirectories.
  const root = MANAGED_NAME.test(basename(location)) ? dirname(location) : location;
  // An interrupted clone has used either the root or a subdirectory. Clean up the root first, as that deletes it.
  await removeUnfinished(root, staging);
  await claimDirectory(root);
  for (const name of await listNames(root)) {
    if (MANAGED_NAME.test(name)) await removeUnfinished(join(root, name), staging);
  }
  if ((await listNames(root)).length === 0) return root;

  const subdirectory = join(root, `pgraft-${randomId()}`);
  await createPrivateDir(subdirectory);
  return subdirectory;
}

/** Creates a private directory, or accepts one that this user owns. The path comes from another node. */
async function claimDirectory(path: string): Promise<void> {
  try {
    const belongsToAnotherUser = await pathExists(path) && (await Deno.stat(path)).uid !== Deno.uid();
    if (!belongsToAnotherUser) return await createPrivateDir(path);
  } catch (error) {
    // Missing permissions are reported below, with the same hint as a wrong owner.
    if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
  }

  const { user } = currentUserAndGroup();
  throw new InstanceError(
    "bad_directory",
    `The source has a tablespace in "${path}", which user ${user} cannot use on this host. If the location is ` +
      `correct, create the directory with owner ${user}`,
  );
}

/** Removes what an interrupted clone into this staging directory has left. Other nodes' files are not touched. */
async function removeUnfinished(path: string, staging: string): Promise<void> {
  if (await readTextFileIfExists(join(path, UNFINISHED)) !== staging) return;
  await destroyPath(path, { kind: "scratch" });
}

/**
 * Removes a data directory and the tablespace subdirectories created for it, except those in `inUse`. A location that
 * pgraft did not create may contain other files, so it stays, with a warning.
 */
export async function removeWithTablespaces(
  dataDir: string,
  reason: Expendable,
  inUse: readonly string[],
  warn: (message: string) => void,
): Promise<void> {
  for (const location of await tablespaceLocations(dataDir)) {
    if (inUse.includes(location) || !await pathExists(location)) continue;
    if (MANAGED_NAME.test(basename(location))) {
      // Best effort: leftover files only take disk space.
      await destroyPath(location, reason).catch((error) =>
        warn(`Could not remove old tablespace directory "${location}": ${messageOf(error)}`)
      );
    } else {
      warn(
        `Old tablespace files remain in "${location}" because pgraft did not create that directory. Remove its ` +
          "PG_* subdirectory if it is no longer needed",
      );
    }
  }
  // This comes last, so that a retry after a crash can still find the tablespaces through their symlinks.
  await destroyPath(dataDir, reason);
}
