import { basename, dirname, join, resolve } from "node:path";
import {
  canChange,
  currentUserAndGroup,
  destroyPath,
  type Expendable,
  listNames,
  nullIfSystemError,
  pathExists,
  randomId,
  syncPath,
} from "../../../base/mod.ts";
import { makePrivate, parseMountPoints, renameDurably } from "./disk.ts";
import { InstanceError } from "./errors.ts";

/** The directory that pgraft has made in `wal_dir` for one copy. No other is ever removed. */
const OWN_NAME = /^pgraft-wal-[0-9a-f]{8}$/;
const CURRENT = "pg_wal";
const NEXT = "pg_wal.pgraft-new";
const FORMER = "pg_wal.pgraft-old";

type Log = (level: "info" | "warning", message: string) => void;

/**
 * Keeps WAL in `wal_dir`. Each copy's `pg_wal` links to a directory of its own there, so a renamed copy keeps its WAL,
 * and another copy's is never taken for it. A link is made before its directory and removed after it, so that a crash
 * leaves no orphan.
 */
export class WalDisk {
  readonly #root: string | null;

  constructor(private readonly dataDir: string, walDir: string | null, private readonly log: Log) {
    this.#root = walDir;
  }

  /** Why `wal_dir` can't take WAL; null if it can, or is not set. */
  async findFault(): Promise<string | null> {
    if (this.#root === null) return null;
    const root = await realPathOf(this.#root);
    const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
    const isMounted = mounts.some((mount) => isWithin(root, mount) && !isWithin(this.dataDir, mount));
    if (!isMounted || isWithin(root, this.dataDir)) {
      return `No disk of its own is mounted for wal_dir "${root}": mount it, or take wal_dir out of [postgresql]`;
    }
    await Deno.mkdir(root, { recursive: true }).catch(nullIfSystemError);
    const { user } = currentUserAndGroup();
    return canChange(root) ? null : `${user} can't write to wal_dir "${root}": make it, and chown ${user} it`;
  }

  async requireUsable(): Promise<void> {
    const fault = await this.findFault();
    if (fault !== null) throw new InstanceError("bad_directory", fault);
  }

  /** Names a new directory for a copy's WAL; null without `wal_dir`. */
  async newDirectory(): Promise<string | null> {
    await this.requireUsable();
    return this.#root && resolve(this.#root, `pgraft-wal-${randomId()}`);
  }

  /** Whether a copy's WAL is where `wal_dir` says. Without the setting, the operator's own link counts too. */
  async isPlaced(copy = this.dataDir): Promise<boolean> {
    const target = await linkTarget(join(copy, CURRENT));
    if (this.#root === null) return !OWN_NAME.test(basename(target ?? ""));
    return target !== null && isWithin(target, await realPathOf(this.#root));
  }

  /** Gives a new or stopped copy its WAL directory, and moves the WAL that it has there. */
  async place(copy = this.dataDir): Promise<void> {
    await this.#endMove(copy);
    if (await this.isPlaced(copy)) return;
    const [current, next] = [join(copy, CURRENT), join(copy, NEXT)];
    const target = await this.newDirectory();
    try {
      if (target !== null) await Deno.symlink(target, next);
      await syncPath(copy);
      await makePrivate(target ?? next);
      await syncPath(dirname(target ?? next));
      if (await pathExists(current)) {
        this.log("info", `Moving the WAL to ${target ?? current}`);
        await copyDurably(current, next);
        // Synchronous, so that this process does nothing else while there is no pg_wal.
        Deno.renameSync(current, join(copy, FORMER));
      }
      Deno.renameSync(next, current);
    } finally {
      await this.#endMove(copy);
    }
  }

  async #endMove(copy: string): Promise<void> {
    await this.undoBrokenMove(copy);
    if (await pathExists(join(copy, FORMER))) await syncPath(copy);
    await this.#drop(copy, [NEXT, FORMER], { kind: "superseded" });
  }

  /** A crash between the two renames of a move leaves no `pg_wal`. */
  async undoBrokenMove(copy = this.dataDir): Promise<void> {
    const names = await listNames(copy).catch((): string[] => []);
    if (names.includes(FORMER) && !names.includes(CURRENT)) {
      await renameDurably(join(copy, FORMER), join(copy, CURRENT));
    }
  }

  /** Removes the WAL of a copy that is being removed. */
  remove(copy: string, reason: Expendable): Promise<void> {
    return this.#drop(copy, [NEXT, FORMER, CURRENT], reason);
  }

  async #drop(copy: string, names: readonly string[], reason: Expendable): Promise<void> {
    for (const path of names.map((name) => join(copy, name))) {
      const target = await linkTarget(path);
      const live = join(this.dataDir, CURRENT);
      // A directory that was copied by hand shares its link with the original.
      if (target !== null && (path === live || target !== await linkTarget(live))) {
        if (OWN_NAME.test(basename(target))) await destroyPath(target, reason);
        else this.log("warning", `The former WAL files stay in "${target}", as pgraft did not make that directory`);
      }
      await destroyPath(path, reason);
    }
  }

  /** A lost data directory leaves its WAL behind. It stays, because it looks like that of another node. */
  async reportStrays(): Promise<void> {
    if (this.#root === null) return;
    const strays = new Set((await listNames(this.#root)).filter((name) => OWN_NAME.test(name)));
    const parent = dirname(this.dataDir);
    for (const name of await listNames(parent)) {
      strays.delete(basename(await linkTarget(join(parent, name, CURRENT)) ?? ""));
    }
    for (const name of strays) {
      this.log("warning", `No data directory of this node links to the WAL in "${join(this.#root, name)}"`);
    }
  }
}

function isWithin(path: string, directory: string): boolean {
  return `${path}/`.startsWith(join(directory, "/"));
}

function realPathOf(path: string): Promise<string> {
  return Deno.realPath(path).catch(() => resolve(path));
}

/** Where a link leads, even if nothing is there; null if it is no link. */
export function linkTarget(link: string): Promise<string | null> {
  return Deno.readLink(link).then((target) => realPathOf(resolve(dirname(link), target)), () => null);
}

async function copyDurably(from: string, to: string): Promise<void> {
  for (const name of await listNames(from)) {
    if (name === "lost+found" || OWN_NAME.test(name)) continue;
    const [source, copy] = [join(from, name), join(to, name)];
    if ((await Deno.stat(source)).isDirectory) {
      await makePrivate(copy);
      await copyDurably(source, copy);
    } else {
      await Deno.copyFile(source, copy);
      await syncPath(copy);
    }
  }
  await syncPath(to);
}
