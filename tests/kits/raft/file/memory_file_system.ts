import { present, type Random, randomBelow } from "../../../../base/mod.ts";
import type { FileSystem, StoreFile } from "../../../../raft/log/file_system.ts";
import { SECTOR_BYTES } from "../../../../raft/log/mod.ts";
import { DiskFullError } from "../../../../raft/mod.ts";

/** One call that reaches the modelled disk. */
export interface FileOperation {
  readonly kind: "read" | "write" | "sync" | "create" | "rename" | "remove" | "sync_directory";
  /** The file, or "" for the directory. */
  readonly name: string;
}

export interface MemoryFileSystemOptions {
  /**
   * The maximum total size of the files.
   *
   * @default {Infinity}
   */
  readonly capacityBytes?: number;
  /**
   * Called before each operation takes effect. Throwing fails the operation: a failed write leaves half of its data,
   * and a failed sync leaves data that no later sync makes durable. Returning a promise delays the operation.
   *
   * @default {nothing fails}
   */
  readonly before?: (operation: FileOperation) => void | Promise<void>;
}

/** The effect of a simulated power loss. */
export interface CrashPlan {
  /** Which unsynced writes survive: none, all, a prefix of each file's bytes, or random sectors. */
  readonly writes: "lost" | "kept" | "prefix" | "sectors";
  /** Which unsynced creations, renames and removals survive. */
  readonly names: "lost" | "kept" | "some";
}

interface Write {
  readonly offset: number;
  readonly data: Uint8Array;
}

interface Inode {
  current: Uint8Array;
  durable: Uint8Array;
  /** Writes since the last sync, the oldest first. */
  unsynced: Write[];
}

type NameChange =
  | { readonly kind: "put"; readonly name: string; readonly inode: Inode }
  | { readonly kind: "drop"; readonly name: string }
  | { readonly kind: "rename"; readonly from: string; readonly to: string; readonly inode: Inode };

function writeInto(target: Uint8Array, write: Write): Uint8Array {
  const end = write.offset + write.data.length;
  let bytes = target;
  if (end > bytes.length) {
    bytes = new Uint8Array(end);
    bytes.set(target);
  }
  bytes.set(write.data, write.offset);
  return bytes;
}

function applyName(names: Map<string, Inode>, change: NameChange): void {
  if (change.kind === "put") names.set(change.name, change.inode);
  else if (change.kind === "drop") names.delete(change.name);
  else {
    names.delete(change.from);
    names.set(change.to, change.inode);
  }
}

/** Returns the parts of a file's unsynced writes that survive a power loss. */
function survivors(unsynced: readonly Write[], plan: CrashPlan["writes"], random: Random): Write[] {
  if (plan === "lost") return [];
  if (plan === "kept") return [...unsynced];
  const left: Write[] = [];
  if (plan === "prefix") {
    let total = 0;
    for (const write of unsynced) total += write.data.length;
    let budget = randomBelow(random, total + 1);
    for (const { offset, data } of unsynced) {
      left.push({ offset, data: data.subarray(0, budget) });
      budget = Math.max(0, budget - data.length);
    }
    return left;
  }
  for (const { offset, data } of unsynced) {
    let at = 0;
    while (at < data.length) {
      const step = SECTOR_BYTES - (offset + at) % SECTOR_BYTES;
      const part = data.subarray(at, at + step);
      if (random.next() < 0.5) left.push({ offset: offset + at, data: part });
      at += step;
    }
  }
  return left;
}

/**
 * A directory in memory that simulates disk faults: lost or torn unsynced writes, lost directory entries, bit flips,
 * I/O errors, a full disk and delays.
 */
export class MemoryFileSystem implements FileSystem {
  /** The maximum total size of the files. */
  capacityBytes: number;
  readonly #before: (operation: FileOperation) => void | Promise<void>;
  readonly #names = new Map<string, Inode>();
  readonly #durableNames = new Map<string, Inode>();
  readonly #locks = new Set<string>();
  #unsynced: NameChange[] = [];

  constructor({ capacityBytes = Infinity, before = () => {} }: MemoryFileSystemOptions = {}) {
    this.capacityBytes = capacityBytes;
    this.#before = before;
  }

  prepare(): Promise<void> {
    return Promise.resolve();
  }

  lock(name: string): ReturnType<FileSystem["lock"]> {
    if (this.#locks.has(name)) return Promise.resolve(null);
    this.#locks.add(name);
    return Promise.resolve({ release: () => this.#locks.delete(name) });
  }

  list(): Promise<string[]> {
    return Promise.resolve([...this.#names.keys()]);
  }

  open(name: string): Promise<StoreFile> {
    return Promise.resolve().then(() => this.#open(name));
  }

  async create(name: string): Promise<StoreFile> {
    await this.#before({ kind: "create", name });
    if (this.#names.has(name)) throw new Deno.errors.AlreadyExists(`There is a file "${name}"`);
    const none = new Uint8Array(0);
    this.#changeName({ kind: "put", name, inode: { current: none, durable: none, unsynced: [] } });
    return this.#open(name);
  }

  async rename(from: string, to: string): Promise<void> {
    await this.#before({ kind: "rename", name: from });
    this.#changeName({ kind: "rename", from, to, inode: this.#inodeAt(from) });
  }

  async remove(name: string): Promise<void> {
    await this.#before({ kind: "remove", name });
    this.#inodeAt(name);
    this.#changeName({ kind: "drop", name });
  }

  async syncDirectory(): Promise<void> {
    await this.#before({ kind: "sync_directory", name: "" });
    for (const change of this.#unsynced.splice(0)) applyName(this.#durableNames, change);
  }

  /** Returns the directory as it would be after a power loss now. This one is unchanged. */
  crash(plan: CrashPlan, random: Random, options?: MemoryFileSystemOptions): MemoryFileSystem {
    const after = new MemoryFileSystem(options);
    const names = new Map(this.#durableNames);
    for (const change of this.#unsynced) {
      if (plan.names === "kept" || (plan.names === "some" && random.next() < 0.5)) applyName(names, change);
    }
    for (const [name, inode] of names) {
      const writes = survivors(inode.unsynced, plan.writes, random).filter(({ data }) => data.length > 0);
      const durable = writes.reduce(writeInto, inode.durable.slice());
      const fresh = { current: durable.slice(), durable, unsynced: [] };
      after.#names.set(name, fresh);
      after.#durableNames.set(name, fresh);
    }
    return after;
  }

  /** Returns a copy that includes unsynced changes, as a restarted process would see it. */
  fork(options?: MemoryFileSystemOptions): MemoryFileSystem {
    const after = new MemoryFileSystem(options);
    // One clone of all three keeps an inode shared between them.
    const [names, durableNames, unsynced] = structuredClone([this.#names, this.#durableNames, this.#unsynced] as const);
    for (const [name, inode] of names) after.#names.set(name, inode);
    for (const [name, inode] of durableNames) after.#durableNames.set(name, inode);
    after.#unsynced = unsynced;
    return after;
  }

  content(name: string): Uint8Array {
    return this.#inodeAt(name).current.slice();
  }

  /** Flips one bit of a file, on the disk too. */
  flipBit(name: string, offset: number, bit: number): void {
    const { current, durable } = this.#inodeAt(name);
    for (const bytes of [current, durable]) {
      if (offset < bytes.length) bytes[offset] = present(bytes[offset], "byte") ^ (1 << bit);
    }
  }

  #changeName(change: NameChange): void {
    applyName(this.#names, change);
    this.#unsynced.push(change);
  }

  #inodeAt(name: string): Inode {
    const inode = this.#names.get(name);
    if (inode === undefined) throw new Deno.errors.NotFound(`There is no file "${name}"`);
    return inode;
  }

  #requireSpace(grownBytes: number): void {
    const usedBytes = this.#names.values().reduce((sum, { current }) => sum + current.length, 0);
    if (grownBytes > 0 && usedBytes + grownBytes > this.capacityBytes) throw new DiskFullError("a file in memory");
  }

  #open(name: string): StoreFile {
    const inode = this.#inodeAt(name);
    return {
      size: () => Promise.resolve(inode.current.length),
      read: async (offset, into) => {
        await this.#before({ kind: "read", name });
        const part = inode.current.subarray(offset, offset + into.length);
        into.set(part);
        return part.length;
      },
      write: async (offset, data) => {
        let keptBytes = data.length >> 1;
        try {
          await this.#before({ kind: "write", name });
          this.#requireSpace(offset + data.length - inode.current.length);
          keptBytes = data.length;
        } finally {
          const write = { offset, data: data.slice(0, keptBytes) };
          inode.current = writeInto(inode.current, write);
          inode.unsynced.push(write);
        }
      },
      syncData: async () => {
        const { unsynced } = inode;
        try {
          await this.#before({ kind: "sync", name });
          inode.durable = unsynced.reduce(writeInto, inode.durable);
        } finally {
          inode.unsynced = inode.unsynced.slice(unsynced.length);
        }
      },
      close: () => {},
    };
  }
}
