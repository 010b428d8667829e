import { isAbsolute, join } from "node:path";

/** Where a path leads, as far as nobody but those that are trusted can change that. */
export type Way =
  | {
    readonly kind: "there";
    readonly path: string;
    readonly info: Deno.FileInfo;
  }
  | {
    readonly kind: "missing";
    readonly path: string;
    /** What is to be made below it. */
    readonly left: readonly string[];
  }
  /** From here on somebody else says where it leads, or what is there. */
  | { readonly kind: "others"; readonly path: string };

/** More links on one way lead in a circle. */
const MAX_LINKS = 40;
const GROUP_WRITES = 0o020;
const OTHERS_WRITE = 0o002;
const STICKY = 0o1000;

/** Who may change something. */
export interface Trusted {
  readonly uids: readonly number[];
  readonly gids: readonly number[];
}

/** Root alone. */
export const ROOT: Trusted = { uids: [0], gids: [] };

/** Whether others than the trusted ones can change it: what is written in a file, or what stands in a directory. */
export function isOpenToOthers(
  { uid, gid, mode, isDirectory }: Deno.FileInfo,
  { uids, gids }: Trusted,
): boolean {
  if (!uids.includes(uid ?? -1)) return true;
  const bits = mode ?? 0;
  // What stands in a sticky directory, only its owner can rename or remove.
  if (isDirectory && (bits & STICKY) !== 0) return false;
  return (bits & OTHERS_WRITE) !== 0 ||
    ((bits & GROUP_WRITES) !== 0 && !gids.includes(gid ?? -1));
}

/**
 * Follows a path step by step, links too, for as long as only those that are trusted say where it leads.
 *
 * @param path The path.
 * @param trusted Who they are.
 * @returns Where it leads.
 */
export async function follow(path: string, trusted: Trusted): Promise<Way> {
  let at = "/";
  let left = partsOf(path);
  for (let links = 0; links <= MAX_LINKS;) {
    const info = await Deno.lstat(at);
    if (isOpenToOthers(info, trusted)) return { kind: "others", path: at };
    const [name, ...rest] = left;
    if (name === undefined) return { kind: "there", path: at, info };
    const next = join(at, name);
    const found = await lookAt(next);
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

async function lookAt(path: string): Promise<Deno.FileInfo | null> {
  try {
    return await Deno.lstat(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}
