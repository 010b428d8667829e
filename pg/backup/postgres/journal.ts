import { dirname, join } from "node:path";
import { forEachInParallel, readTextFileIfExists, removeIfThere, syncPath } from "../../../base/mod.ts";
import type { RestorePlan } from "../archive/mod.ts";
import { CLOCK, writeDurably } from "../../instance/mod.ts";

const JOURNAL_FILE = "pgraft_unpacked";
const SAVE_INTERVAL_MS = 5000;
export const MAX_SYNCS = 16;

/** The digests pin every part of every backup, so no restore goes on with another one's files. */
function identityOf(chain: RestorePlan["chain"]): string {
  return chain.map(({ id, manifestDigest }) => `${id} ${manifestDigest}\n`).join("");
}

/** How many parts of these backups an earlier restore has left in a directory; 0 if it can't go on. */
export async function countUnpacked({ chain }: Pick<RestorePlan, "chain">, dataDir: string): Promise<number> {
  const text = await readTextFileIfExists(join(dataDir, JOURNAL_FILE)) ?? "";
  const [, count, identity] = /^(\d+)\n(.*)$/s.exec(text) ?? [];
  return identity === identityOf(chain) ? Number(count) : 0;
}

/**
 * Records how many parts of a restore are on disk, counted through its chain of backups. To write all later ones again,
 * in their order, gives the same files, whatever a power loss has left of them.
 */
export class UnpackJournal {
  readonly #dataDir: string;
  readonly #identity: string;
  /** The parts that are finished while an earlier one is not. */
  readonly #early = new Set<number>();
  readonly #unsynced: Set<string>;
  #count: number;
  #dueMs = CLOCK.nowMs() + SAVE_INTERVAL_MS;

  constructor({ chain }: Pick<RestorePlan, "chain">, dataDir: string, count: number, directories: readonly string[]) {
    this.#dataDir = dataDir;
    this.#identity = identityOf(chain);
    this.#count = count;
    this.#unsynced = new Set(directories);
  }

  async add(number: number, paths: readonly string[]): Promise<void> {
    for (const path of paths) this.#unsynced.add(path);
    this.#early.add(number);
    while (this.#early.delete(this.#count)) this.#count += 1;
    if (CLOCK.nowMs() >= this.#dueMs) await this.save();
  }

  async save(): Promise<void> {
    // One save runs at a time, and none after a failed one: a second fsync would not report the lost writes.
    if (this.#dueMs === Infinity) return;
    this.#dueMs = Infinity;
    const count = this.#count;
    const paths = new Set([...this.#unsynced].flatMap((path) => [path, dirname(path)]));
    this.#unsynced.clear();
    await forEachInParallel(paths, MAX_SYNCS, (path) => syncPath(join(this.#dataDir, path)));
    await writeDurably(join(this.#dataDir, JOURNAL_FILE), `${count}\n${this.#identity}`);
    this.#dueMs = CLOCK.nowMs() + SAVE_INTERVAL_MS;
  }

  /** This must be durable before anything else changes the files. */
  async remove(): Promise<void> {
    await removeIfThere(join(this.#dataDir, JOURNAL_FILE));
    await syncPath(this.#dataDir);
  }
}
