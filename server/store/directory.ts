import { dirname, join } from "node:path";
import {
  currentUserAndGroup,
  listNames,
  messageOf,
  nullIfMissing,
  removeIfThere,
  syncPath,
  systemClock,
  withTimeout,
  writeAll,
} from "../../base/mod.ts";
import type { ObjectStore } from "../../pg/archive/mod.ts";

const TIMEOUT_MS = 60_000;
/** Objects are written here, and linked to their keys when they are whole. */
const DRAFTS = ".drafts";
const DRAFT_LIFETIME_MS = 3_600_000;

/** Never makes the target itself: a missing one may be a file system that is not mounted. */
async function makeFolder(root: string, folder: string): Promise<void> {
  if (folder === "." || await nullIfMissing(Deno.stat(join(root, folder)))) {
    return;
  }
  await makeFolder(root, dirname(folder));
  await Deno.mkdir(join(root, folder), { mode: 0o700 }).catch((error) => {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  });
  await syncPath(join(root, dirname(folder)));
}

async function createFile(
  root: string,
  key: string,
  bytes: Uint8Array,
): Promise<"created" | "exists"> {
  await makeFolder(root, DRAFTS);
  const draft = join(root, DRAFTS, `${Date.now()}-${crypto.randomUUID()}`);
  try {
    {
      using file = await Deno.open(draft, {
        write: true,
        createNew: true,
        mode: 0o600,
      });
      await writeAll(file, bytes);
      await file.sync();
    }
    await makeFolder(root, dirname(key));
    // Unlike a rename, a link never replaces a file.
    const result = await Deno.link(draft, join(root, key)).then(
      () => "created" as const,
      (error) => {
        if (error instanceof Deno.errors.AlreadyExists) {
          return "exists" as const;
        }
        throw error;
      },
    );
    await syncPath(join(root, dirname(key)));
    return result;
  } finally {
    await removeIfThere(draft);
  }
}

/** Removes what nodes were writing when they died. */
async function removeOldDrafts(root: string): Promise<void> {
  for (const name of await listNames(join(root, DRAFTS))) {
    if (Date.now() - parseInt(name, 10) > DRAFT_LIFETIME_MS) {
      await removeIfThere(join(root, DRAFTS, name));
    }
  }
}

function adviceFor(error: unknown): string {
  const { user } = currentUserAndGroup();
  if (error instanceof Deno.errors.PermissionDenied) {
    return `let the user ${user} read and write it, with one user ID on all members`;
  }
  return error instanceof Deno.errors.NotFound
    ? `mount it, or make it for the user ${user}`
    : "check its file system";
}

/**
 * Keeps objects as files. The file system must have hard links, as NFS does.
 *
 * @param root An existing directory.
 * @param signal Ends the wait for all calls.
 */
export function createDirectoryStore(
  root: string,
  signal: AbortSignal,
): ObjectStore {
  // A call on a hung mount holds a thread, and the node's own files need the same threads.
  let overdue = 0;
  let cleaning: Promise<void> | null = null;
  const call = async <T>(run: () => Promise<T>): Promise<T> => {
    signal.throwIfAborted();
    try {
      if (overdue === 0) {
        const work = run();
        const result = await withTimeout(work, {
          clock: systemClock(),
          timeoutMs: TIMEOUT_MS,
          signal,
        });
        if (result) return result.value;
        overdue += 1;
        work.catch(() => {}).finally(() => overdue -= 1);
      }
      throw new Error("it does not answer");
    } catch (error) {
      signal.throwIfAborted();
      // The rest names a draft, and would make each failure look new.
      const [why] = messageOf(error).split(" (os error");
      throw new Error(
        `The directory ${root} can't be used (${why}): ${adviceFor(error)}`,
        { cause: error },
      );
    }
  };
  return {
    create: (key, bytes) =>
      call(async () => {
        await (cleaning ??= removeOldDrafts(root).catch(() => {}));
        return await createFile(root, key, bytes);
      }),
    read: (key) => call(() => nullIfMissing(Deno.readFile(join(root, key)))),
    list: (folder) =>
      call(async () => {
        const entries = await nullIfMissing(
          Array.fromAsync(Deno.readDir(join(root, folder))),
        ) ?? [];
        return entries.filter(({ isFile }) => isFile).map(({ name }) => name)
          .sort();
      }),
    remove: (key) => call(() => removeIfThere(join(root, key))),
  };
}
