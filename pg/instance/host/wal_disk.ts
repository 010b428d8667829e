/**
 * Implements `wal_dir`, which keeps the WAL on a separate disk.
 *
 * The `pg_wal` of each data directory, including staged and replaced ones, is a symlink to its own subdirectory of
 * `wal_dir`. So a renamed data directory keeps its WAL, and never picks up another's. A symlink is created before its
 * target and removed after it, so that a crash leaves no orphaned directory.
 *
 * A move of the WAL survives a crash after any of its steps:
 *
 * 1. Copy `pg_wal` to `pg_wal.pgraft-new`. After a crash, the copy is discarded.
 * 2. Rename `pg_wal` to `pg_wal.pgraft-old`. After a crash, this is undone.
 * 3. Rename `pg_wal.pgraft-new` to `pg_wal`. The move is now complete, and the old WAL is deleted.
 *
 * @module
 */
import { basename, dirname, join, resolve } from "node:path";
import {
  canWriteDirectory,
  currentUserAndGroup,
  destroyPath,
  type Expendable,
  listNames,
  nullIfSystemError,
  pathExists,
  randomId,
  syncPath,
} from "../../../base/mod.ts";
import { createPrivateDir, parseMountPoints, renameDurably } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceLog } from "./options.ts";

/** The name of a directory that pgraft has created in `wal_dir`. No other is ever removed. */
const MANAGED_NAME = /^pgraft-wal-[0-9a-f]{8}$/;
const CURRENT = "pg_wal";
const NEXT = "pg_wal.pgraft-new";
const FORMER = "pg_wal.pgraft-old";

/** Creates, moves and removes the WAL directories of one instance. */
export class WalDisk {
  readonly #root: string | null;

  constructor(private readonly dataDir: string, walDir: string | null, private readonly log: InstanceLog) {
    this.#root = walDir;
  }

  /** Returns why `wal_dir` is unusable; null if it is usable or not set. */
  async findFault(): Promise<string | null> {
    if (this.#root === null) return null;
    const root = await realPathOf(this.#root);
    const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
    // Require a mount that contains `wal_dir` but not the data. Otherwise, while the WAL disk is not mounted, the WAL
    // would be written into its empty mount point.
    const hasOwnMount = mounts.some((mount) => isWithin(root, mount) && !isWithin(this.dataDir, mount));
    if (!hasOwnMount || isWithin(root, this.dataDir)) {
      return `No separate file system is mounted for wal_dir "${root}". Mount it, or remove wal_dir from [postgresql]`;
    }

    // If this fails, the check below reports it with a hint.
    await Deno.mkdir(root, { recursive: true }).catch(nullIfSystemError);
    const { user } = currentUserAndGroup();
    return canWriteDirectory(root)
      ? null
      : `User ${user} cannot write to wal_dir "${root}". Create the directory with owner ${user}`;
  }

  /** Throws if `wal_dir` is set but unusable. */
  async requireUsable(): Promise<void> {
    const fault = await this.findFault();
    if (fault !== null) throw new InstanceError("bad_directory", fault);
  }

  /** Returns an unused path in `wal_dir`, without creating it; null if `wal_dir` is not set. */
  async newDirectory(): Promise<string | null> {
    await this.requireUsable();
    return this.#root === null ? null : resolve(this.#root, `pgraft-wal-${randomId()}`);
  }

  /**
   * Whether a data directory's WAL is where `wal_dir` says. Without that setting, an operator's symlink is accepted.
   */
  async isPlaced(directory = this.dataDir): Promise<boolean> {
    const target = await linkTarget(join(directory, CURRENT));
    if (this.#root === null) return target === null || !MANAGED_NAME.test(basename(target));
    return target !== null && isWithin(target, await realPathOf(this.#root));
  }

  /** Creates or moves a data directory's `pg_wal` to match `wal_dir`. No server may run in it. */
  async place(directory = this.dataDir): Promise<void> {
    await this.#cleanUpMove(directory);
    if (await this.isPlaced(directory)) return;
    // Build the new pg_wal under a temporary name, and then exchange the two.
    const current = join(directory, CURRENT);
    const next = join(directory, NEXT);
    // Without `wal_dir` there is no target, and the WAL moves back into a plain directory.
    const target = await this.newDirectory();
    try {
      if (target !== null) await Deno.symlink(target, next);
      await syncPath(directory);
      await createPrivateDir(target ?? next);
      await syncPath(dirname(target ?? next));
      const hasCurrent = await pathExists(current);
      if (hasCurrent) {
        this.log("info", "wal_move_started", "Moving the WAL directory", { destination: target ?? current });
        await copyDurably(current, next);
      }
      switchToNextWal(directory, { hasCurrent });
    } finally {
      await this.#cleanUpMove(directory);
    }
  }

  /** Removes the leftovers of a completed or interrupted move. The renames are synced before the old WAL is deleted. */
  async #cleanUpMove(directory: string): Promise<void> {
    await this.undoInterruptedMove(directory);
    if (await pathExists(join(directory, FORMER))) await syncPath(directory);
    await this.#drop(directory, [NEXT, FORMER], { kind: "superseded" });
  }

  /** Restores `pg_wal` after a crash between the two renames of a move. */
  async undoInterruptedMove(directory = this.dataDir): Promise<void> {
    // An unreadable data directory is reported when it is inspected.
    const names = await listNames(directory).catch(nullIfSystemError) ?? [];
    if (names.includes(FORMER) && !names.includes(CURRENT)) {
      await renameDurably(join(directory, FORMER), join(directory, CURRENT));
    }
  }

  /** Removes the WAL of a data directory that is being deleted. */
  remove(directory: string, reason: Expendable): Promise<void> {
    return this.#drop(directory, [NEXT, FORMER, CURRENT], reason);
  }

  /** Removes these entries of a directory, and the targets of those that link to a directory that pgraft created. */
  async #drop(directory: string, names: readonly string[], reason: Expendable): Promise<void> {
    for (const path of names.map((name) => join(directory, name))) {
      const target = await linkTarget(path);
      const live = join(this.dataDir, CURRENT);
      // A manual copy of the data directory points to the live WAL, which must survive that copy's removal.
      const sharesLiveWal = target !== null && path !== live && target === await linkTarget(live);
      if (target !== null && !sharesLiveWal) {
        if (MANAGED_NAME.test(basename(target))) await destroyPath(target, reason);
        else {
          this.log("warning", "old_wal_not_removed", "Keeping an old WAL directory that pgraft did not create", {
            path: target,
          });
        }
      }
      await destroyPath(path, reason);
    }
  }

  /** Warns of WAL directories that nothing here links to. They are not deleted, because they may be another node's. */
  async reportOrphans(): Promise<void> {
    if (this.#root === null) return;
    const orphans = new Set((await listNames(this.#root)).filter((name) => MANAGED_NAME.test(name)));
    const parent = dirname(this.dataDir);
    for (const name of await listNames(parent)) {
      const target = await linkTarget(join(parent, name, CURRENT));
      if (target !== null) orphans.delete(basename(target));
    }

    for (const name of orphans) {
      this.log("warning", "wal_directory_orphaned", "WAL directory is not used by this node", {
        path: join(this.#root, name),
      });
    }
  }
}

/** Whether a path is a directory, or is below it. */
export function isWithin(path: string, directory: string): boolean {
  return `${path}/`.startsWith(join(directory, "/"));
}

/** Resolves symlinks. A missing or inaccessible path is only made absolute. */
export async function realPathOf(path: string): Promise<string> {
  return await Deno.realPath(path).catch(nullIfSystemError) ?? resolve(path);
}

/** The absolute target of a symlink, even a dangling one; null if the path is not a readable symlink. */
export async function linkTarget(link: string): Promise<string | null> {
  const target = await Deno.readLink(link).catch(nullIfSystemError);
  return target === null ? null : await realPathOf(resolve(dirname(link), target));
}

/** Copies a WAL directory recursively, and syncs it. It may be the root of the WAL disk, with unrelated entries. */
async function copyDurably(from: string, to: string): Promise<void> {
  for (const name of await listNames(from)) {
    if (name === "lost+found" || MANAGED_NAME.test(name)) continue;
    const source = join(from, name);
    const destination = join(to, name);
    if ((await Deno.stat(source)).isDirectory) {
      await createPrivateDir(destination);
      await copyDurably(source, destination);
    } else {
      await Deno.copyFile(source, destination);
      await syncPath(destination);
    }
  }
  await syncPath(to);
}

/** Renames the new pg_wal into place. It is synchronous, so that this process does nothing else while there is none. */
function switchToNextWal(directory: string, { hasCurrent }: { readonly hasCurrent: boolean }): void {
  const current = join(directory, CURRENT);
  if (hasCurrent) Deno.renameSync(current, join(directory, FORMER));
  Deno.renameSync(join(directory, NEXT), current);
}
