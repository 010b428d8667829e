/**
 * The journal that lets an interrupted restore resume unpacking. It is a file in the data directory, with the number of
 * parts that are durably written and the identity of the backups that they come from.
 *
 * @module
 */
import { dirname, join } from "node:path";
import { forEachInParallel, readTextFileIfExists, removeIfExists, syncPath } from "../../../base/mod.ts";
import { CLOCK, writeDurably } from "../../instance/mod.ts";
import type { RestorePlan } from "../archive/mod.ts";

const JOURNAL_FILE = "pgraft_unpacked";
const SAVE_INTERVAL_MS = 5000;
/** How many fsync calls run concurrently. */
export const MAX_SYNCS = 16;

/** Identifies a backup chain by its manifest digests, so that a restore never resumes on another one's files. */
function identityOf(chain: RestorePlan["chain"]): string {
  return chain.map(({ id, manifestDigest }) => `${id} ${manifestDigest}\n`).join("");
}

/** Returns how many parts of a chain an earlier restore has unpacked into a directory; 0 if it can't be resumed. */
export async function countUnpacked({ chain }: Pick<RestorePlan, "chain">, dataDir: string): Promise<number> {
  const text = await readTextFileIfExists(join(dataDir, JOURNAL_FILE)) ?? "";
  const [, count, identity] = /^(\d+)\n(.*)$/s.exec(text) ?? [];
  return identity === identityOf(chain) ? Number(count) : 0;
}

/**
 * Tracks the progress of unpacking. Parts are numbered across the whole chain, and only the finished prefix is
 * recorded. Writing the later parts again, in order, gives the same files, whatever a power loss has left of them.
 */
export class UnpackJournal {
  readonly #dataDir: string;
  readonly #identity: string;
  /** The parts that are finished while an earlier one is not. */
  readonly #outOfOrder = new Set<number>();
  /** The paths written since the last save, relative to the data directory. */
  readonly #unsynced: Set<string>;
  /** The length of the finished prefix. */
  #count: number;
  #dueMs = CLOCK.nowMs() + SAVE_INTERVAL_MS;
  /** False during a save, and permanently after a failed one: a second fsync would not report the lost writes. */
  #canSave = true;

  /**
   * @param count The number of parts that an earlier run has unpacked.
   *
   * @param directories The backup's directories, which the first save syncs.
   */
  constructor({ chain }: Pick<RestorePlan, "chain">, dataDir: string, count: number, directories: readonly string[]) {
    this.#dataDir = dataDir;
    this.#identity = identityOf(chain);
    this.#count = count;
    this.#unsynced = new Set(directories);
  }

  /** Records a finished part and the files that it wrote to, and saves the journal if that is due. */
  async add(number: number, paths: readonly string[]): Promise<void> {
    for (const path of paths) this.#unsynced.add(path);
    this.#outOfOrder.add(number);
    while (this.#outOfOrder.delete(this.#count)) this.#count += 1;
    if (CLOCK.nowMs() >= this.#dueMs) await this.save();
  }

  /**
   * Syncs the written files, and only then records the count. Does nothing during another save or after a failed one.
   * That is safe, because an outdated count only causes parts to be unpacked again.
   */
  async save(): Promise<void> {
    if (!this.#canSave) return;
    this.#canSave = false;

    // Capture both before the first await: parts that finish during the sync are not covered by it.
    const count = this.#count;
    const paths = new Set([...this.#unsynced].flatMap((path) => [path, dirname(path)]));
    this.#unsynced.clear();
    await forEachInParallel(paths, MAX_SYNCS, (path) => syncPath(join(this.#dataDir, path)));
    await writeDurably(join(this.#dataDir, JOURNAL_FILE), `${count}\n${this.#identity}`);

    this.#dueMs = CLOCK.nowMs() + SAVE_INTERVAL_MS;
    this.#canSave = true;
  }

  /** Removes the journal durably. Call this before anything else modifies the unpacked files. */
  async remove(): Promise<void> {
    await removeIfExists(join(this.#dataDir, JOURNAL_FILE));
    await syncPath(this.#dataDir);
  }
}
