import { isAbsolute, join } from "node:path";
import { nullIfMissing } from "../../base/mod.ts";

/** The result of resolving a path through components that only trusted users can change. */
export type PathResolution =
  | {
    readonly kind: "there";
    readonly path: string;
    readonly info: Deno.FileInfo;
  }
  | {
    readonly kind: "missing";
    readonly path: string;
    /** The remaining components below the missing one. */
    readonly left: readonly string[];
  }
  /** An untrusted user can change this component. */
  | { readonly kind: "others"; readonly path: string };

/** More symlinks in one path count as a loop. */
const MAX_LINKS = 40;
const GROUP_WRITES = 0o020;
const OTHERS_WRITE = 0o002;
const STICKY = 0o1000;

/** The users and groups that may change a path. */
export interface TrustedOwners {
  readonly uids: readonly number[];
  readonly gids: readonly number[];
}

/** Trusts only root. */
export const ROOT_ONLY: TrustedOwners = { uids: [0], gids: [] };

/** Whether an untrusted user can change a file's content or a directory's entries. */
function isWritableByUntrusted(
  { uid, gid, mode, isDirectory }: Deno.FileInfo,
  { uids, gids }: TrustedOwners,
): boolean {
  if (!uids.includes(uid ?? -1)) return true;
  const bits = mode ?? 0;
  // In a sticky directory, other users cannot rename or remove an entry that they do not own.
  if (isDirectory && (bits & STICKY) !== 0) return false;
  return (bits & OTHERS_WRITE) !== 0 ||
    ((bits & GROUP_WRITES) !== 0 && !gids.includes(gid ?? -1));
}

/**
 * Resolves a path, including symlinks. Stops at the first component that an untrusted user can change.
 *
 * @param path The path.
 * @param trusted The trusted users and groups.
 * @returns The resolved path, or the component at which resolution stopped.
 */
export async function resolveTrustedPath(
  path: string,
  trusted: TrustedOwners,
): Promise<PathResolution> {
  let at = "/";
  let left = partsOf(path);
  for (let links = 0; links <= MAX_LINKS;) {
    const info = await Deno.lstat(at);
    if (isWritableByUntrusted(info, trusted)) {
      return { kind: "others", path: at };
    }
    const [name, ...rest] = left;
    if (name === undefined) return { kind: "there", path: at, info };
    const next = join(at, name);
    const found = await lstatIfExists(next);
    if (found === null) return { kind: "missing", path: next, left: rest };
    if (!trusted.uids.includes(found.uid ?? -1)) {
      return { kind: "others", path: next };
    }
    if (found.isSymlink) {
      links += 1;
      const target = await Deno.readLink(next);
      if (isAbsolute(target)) at = "/";
      left = [...partsOf(target), ...rest];
      continue;
    }
    at = next;
    left = rest;
  }
  throw new Error(`"${path}" contains a loop of symbolic links: correct them`);
}

function partsOf(path: string): string[] {
  return path.split("/").filter((part) => part !== "" && part !== ".");
}

async function lstatIfExists(path: string): Promise<Deno.FileInfo | null> {
  return await nullIfMissing(Deno.lstat(path));
}
