import { basename, dirname, join } from "node:path";
import {
  currentUserAndGroup,
  listNames,
  messageOf,
  pathExists,
  readTextFileIfExists,
  removeIfThere,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { makePrivate } from "./files.ts";
import type { InstanceContext } from "./instance_context.ts";

/** The name of a copy's subdirectory in a tablespace location that is not empty. */
const OWN_NAME = /^pgraft-[0-9a-f]{8}$/;
/** Marks an incomplete tablespace copy. It holds the path of the staging directory. */
export const UNFINISHED = "pgraft_unfinished_copy";

/** The tablespace's location without a copy's subdirectory. */
function placeOf(location: string): string {
  return OWN_NAME.test(basename(location)) ? dirname(location) : location;
}

/**
 * Chooses a tablespace directory: the source's location if it is empty here, otherwise a subdirectory. So a clone can
 * keep the former copy, and never overwrites existing files.
 *
 * @param location Where the source has it.
 * @param staging The directory of data that is being filled.
 * @returns An empty directory.
 */
export async function makeLocation(
  location: string,
  staging: string,
): Promise<string> {
  const context = placeOf(location);
  await removeUnfinished(context, staging);
  await makeSpace(context);
  for (const name of await listNames(context)) {
    if (OWN_NAME.test(name)) {
      await removeUnfinished(join(context, name), staging);
    }
  }
  if ((await listNames(context)).length === 0) return context;
  const own = join(context, `pgraft-${crypto.randomUUID().slice(0, 8)}`);
  await makePrivate(own);
  return own;
}

/** Never uses a directory of another user, whatever the source requests. */
async function makeSpace(path: string): Promise<void> {
  try {
    if (!await pathExists(path) || (await Deno.stat(path)).uid === Deno.uid()) {
      return await makePrivate(path);
    }
  } catch (error) {
    if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
  }
  const { user } = currentUserAndGroup();
  throw new InstanceError(
    "bad_directory",
    `The source of the copy has a tablespace in "${path}", which ${user} can't use here: if that is right, make the directory and chown ${user} it`,
  );
}

/** Removes only this node's own unfinished copy. */
async function removeUnfinished(path: string, staging: string): Promise<void> {
  if (await readTextFileIfExists(join(path, UNFINISHED)) !== staging) return;
  await removeIfThere(path);
}

/** Where a directory of data has its tablespaces. */
export async function locationsOf(dataDir: string): Promise<string[]> {
  const links = join(dataDir, "pg_tblspc");
  const found: string[] = [];
  for (const name of await listNames(links)) {
    const { isSymlink } = await Deno.lstat(join(links, name));
    if (isSymlink) found.push(await Deno.readLink(join(links, name)));
  }
  return found;
}

/**
 * Removes a data directory and the tablespace subdirectories created for it. A tablespace's top directory may hold
 * other files, so it is kept with a warning.
 *
 * @param context The instance.
 * @param dataDir The copy; not the one that is used.
 */
export async function removeCopy(
  context: InstanceContext,
  dataDir: string,
): Promise<void> {
  if (!await pathExists(dataDir)) return;
  const kept = new Set(
    context.dataDir === dataDir ? [] : await locationsOf(context.dataDir),
  );
  for (const location of await locationsOf(dataDir)) {
    if (kept.has(location) || !await pathExists(location)) continue;
    if (OWN_NAME.test(basename(location))) {
      await remove(context, location);
      continue;
    }
    context.options.log(
      "warning",
      `What the former copy had of a tablespace stays in "${location}", as pgraft did not make that directory: remove its PG_… directory if nobody else needs it`,
    );
  }
  await removeIfThere(dataDir);
}

async function remove(
  context: InstanceContext,
  location: string,
): Promise<void> {
  try {
    await removeIfThere(location);
  } catch (error) {
    context.options.log(
      "warning",
      `"${location}" of a former copy could not be removed: ${
        messageOf(error)
      }`,
    );
  }
}

/**
 * Rewrites tablespace_map with the local locations.
 *
 * @param text The source's map.
 * @param links The local locations by OID.
 */
export function mapTablespaces(
  text: string,
  links: ReadonlyMap<string, string>,
): string {
  const lines = text.split(/(?<!\\)\n/).filter((line) => line !== "");
  return lines.map((line) => {
    const [, oid = ""] = /^(\d+) /.exec(line) ?? [];
    const location = links.get(oid);
    return location === undefined
      ? `${line}\n`
      : `${oid} ${location.replaceAll(/[\n\r\\]/g, "\\$&")}\n`;
  }).join("");
}
