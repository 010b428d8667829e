/**
 * A repository in any storage that rclone supports. The store's operations are mapped to rclone's remote control API,
 * which `rclone_daemon.ts` provides.
 *
 * @module
 */
import * as v from "valibot";
import { basename, join } from "node:path";
import { type Clock, endOf, messageOf, removeIfExists, systemClock, withDeadline } from "../../../base/mod.ts";
import { ArchiveDamage, type Bytes, type ObjectStore, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { isOldDraft, MAX_TRANSFER_BYTES, newDraftName, slowestTransferMs } from "./object_names.ts";
import { parseResponse, RcloneDaemon } from "./rclone_daemon.ts";

/** The timeout of a call, excluding the time for the transfer. */
const TIMEOUT_MS = 60_000;
const MAX_REASON_CHARACTERS = 300;
const DRAFTS = ".drafts";

const INFO = v.object({ Features: v.object({ BucketBased: v.boolean() }) });
const STAT = v.object({ item: v.nullable(v.object({})) });
const LIST = v.object({ list: v.array(v.object({ Name: v.string() })) });

const NOISE_PATTERNS = [
  /^[\d/]+ [\d:]+ /, // The log's timestamp
  /\?[^\s"]*/, // A URL's query, which may be a signature
  /(?<=:\/\/)[^\s/]*@/, // A URL's credentials
  /\S+->/, // A connection's local address
  /\d{13}-[\da-f-]{36}/, // A draft's name
  /\p{Cc}/u, // Control characters
];
const NOISE = new RegExp(NOISE_PATTERNS.map(({ source }) => source).join("|"), "gu");

/** Sanitises an rclone error. Removes possible secrets, and the parts that differ between repeats of one failure. */
export function rcloneReason(text: string): string {
  const [line = ""] = text.split("\n");
  return line.replace(NOISE, "").slice(0, MAX_REASON_CHARACTERS);
}

/** The context of one store operation. */
interface Call {
  readonly daemon: RcloneDaemon;
  readonly signal: AbortSignal;
  /** Such as `azure:backups/shop`. */
  readonly fs: string;
}

function operate({ daemon, signal, fs }: Call, operation: string, input: object): Promise<Bytes | null> {
  return daemon.request({ kind: "operation", name: operation, input: { fs, ...input } }, signal);
}

async function listFolder(call: Call, remote: string): Promise<string[]> {
  const response = await operate(call, "list", { remote, opt: { filesOnly: true, noModTime: true, noMimeType: true } });
  return response === null ? [] : parseResponse(LIST, response).list.map(({ Name }) => Name).sort();
}

/** Returns whether the object was there. */
async function removeObject(call: Call, remote: string): Promise<boolean> {
  return await operate(call, "deletefile", { remote }) !== null;
}

async function transfer(
  call: Call,
  operation: "copyfile" | "movefile",
  srcFs: string,
  srcRemote: string,
  dstRemote: string,
): Promise<void> {
  const response = await operate(call, operation, { srcFs, srcRemote, dstFs: call.fs, dstRemote });
  if (response === null) throw new Error("the bucket, the folder or the upload is missing");
}

/** Returns whether uploads need a draft, and if so removes the drafts that crashed nodes have left behind. */
async function prepareUploads(call: Call): Promise<boolean> {
  // In a bucket, an object appears atomically. Elsewhere a partly written file would be visible under its key.
  if (parseResponse(INFO, await operate(call, "fsinfo", {})).Features.BucketBased) return false;
  for (const name of await listFolder(call, DRAFTS)) {
    if (isOldDraft(name)) await removeObject(call, `${DRAFTS}/${name}`);
  }
  return true;
}

async function upload(call: Call, key: string, bytes: Bytes, needsDraft: boolean): Promise<"created" | "exists"> {
  if (parseResponse(STAT, await operate(call, "stat", { remote: key, opt: { filesOnly: true } })).item) return "exists";

  // Upload from a file, because rclone can mistake an interrupted stream for a short object.
  const { folder } = call.daemon;
  const name = newDraftName();
  const draft = `${DRAFTS}/${name}`;
  try {
    await Deno.writeFile(join(folder, name), bytes, { createNew: true, mode: 0o600 });
    await transfer(call, "copyfile", folder, name, needsDraft ? draft : key);
  } finally {
    await removeIfExists(join(folder, name));
  }

  if (!needsDraft) return "created";
  await transfer(call, "movefile", call.fs, draft, key);
  // If the key was taken meanwhile, rclone has left the draft where it was.
  return await removeObject(call, draft) ? "exists" : "created";
}

/**
 * Stores objects in an rclone remote. rclone has no conditional put, and checks before it writes. So if two processes
 * create one key at the same moment, both may succeed, and the later object wins.
 */
export class RcloneStore implements ObjectStore, AsyncDisposable {
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal;
  /** The number of active calls of each daemon: the current one, and retired ones that are finishing theirs. */
  readonly #activeCalls = new Map<RcloneDaemon, number>();
  /** The uploads in progress. Those of one key are serialised, which makes `create` atomic within this process. */
  readonly #creating = new Map<string, Promise<unknown>>();
  #current: RcloneDaemon | null = null;
  #needsDrafts: boolean | null = null;

  /** @param remote Such as `azure:backups/shop`. */
  constructor(private readonly remote: string, signal: AbortSignal, private readonly clock: Clock = systemClock()) {
    this.#signal = AbortSignal.any([signal, this.#closing.signal]);
  }

  // These are arrow functions because the layers above a store copy its methods without binding them.
  readonly create = async (key: string, bytes: Bytes): Promise<"created" | "exists"> => {
    while (this.#creating.has(key)) await endOf(this.#creating.get(key));
    const creating = this.#call("store", bytes.length, async (call) => {
      this.#needsDrafts ??= await prepareUploads(call);
      return await upload(call, key, bytes, this.#needsDrafts);
    }).finally(() => this.#creating.delete(key));
    this.#creating.set(key, creating);
    return await creating;
  };

  readonly read = (key: string): Promise<Bytes | null> => {
    return this.#call(
      "read",
      MAX_TRANSFER_BYTES,
      ({ daemon, fs, signal }) => daemon.request({ kind: "download", fs, key }, signal),
    );
  };

  readonly list = (folder: string): Promise<string[]> => {
    return this.#call("list", MAX_TRANSFER_BYTES, (call) => listFolder(call, folder));
  };

  readonly remove = async (key: string): Promise<void> => {
    await this.#call("delete", 0, (call) => removeObject(call, key));
  };

  /** Ends all calls and processes. Never rejects. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    const daemons = [...this.#activeCalls.keys()];
    for (const daemon of daemons) daemon.stop();
    await Promise.all(daemons.map(({ ended }) => ended));
  }

  /** Registers a call with the current daemon, which is started if necessary. */
  #acquire(): RcloneDaemon {
    if (this.#current === null || this.#current.hasEnded) {
      for (const daemon of this.#activeCalls.keys()) {
        if (daemon.hasEnded) this.#activeCalls.delete(daemon);
      }
      this.#current = new RcloneDaemon(this.clock);
    }
    this.#activeCalls.set(this.#current, (this.#activeCalls.get(this.#current) ?? 0) + 1);
    return this.#current;
  }

  /** Ends a call, and stops a retired daemon after its last one. */
  #release(daemon: RcloneDaemon): void {
    const calls = (this.#activeCalls.get(daemon) ?? 1) - 1;
    this.#activeCalls.set(daemon, calls);
    if (calls === 0 && daemon !== this.#current) daemon.stop();
  }

  /** Runs an operation with a timeout. rclone's errors carry no codes, so all of them count as transient. */
  async #call<T>(verb: string, sizeBytes: number, run: (call: Call) => Promise<T>): Promise<T> {
    this.#signal.throwIfAborted();
    const fs = this.remote;
    const daemon = this.#acquire();
    try {
      return await withDeadline(
        this.clock,
        TIMEOUT_MS + slowestTransferMs(sizeBytes),
        this.#signal,
        (signal) =>
          run({ daemon, fs, signal }).catch((error) => {
            throw signal.aborted ? new Error("it does not answer in time") : error;
          }),
      );
    } catch (error) {
      if (error instanceof ArchiveDamage) throw error;
      // Retire the daemon, so that the next call gets new connections and rereads a possibly corrected configuration.
      if (this.#current === daemon) this.#current = null;
      this.#signal.throwIfAborted();
      const why = rcloneReason(messageOf(error).replaceAll(basename(daemon.folder), ""));
      throw new RepositoryUnavailable(
        `rclone failed to ${verb} in ${fs} (${why}): make "rclone lsf ${fs}" work for pgraft's user`,
      );
    } finally {
      this.#release(daemon);
    }
  }
}
