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
import { DRAFTS_FOLDER, isOldDraft, newDraftName } from "./drafts.ts";
import { MAX_TRANSFER_BYTES, slowestTransferMs } from "./object_names.ts";
import { parseResponse, type RcloneDaemon } from "./rclone_daemon.ts";
import { RclonePool } from "./rclone_pool.ts";

/** The timeout of a call, excluding the time for the transfer. */
const TIMEOUT_MS = 60_000;
const MAX_REASON_CHARACTERS = 300;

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

/** Calls an operation. Null means not found. In rclone's API, `fs` is a storage root and `remote` a path within it. */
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

/** Copies or moves a file into the repository. The daemon runs with `--ignore-existing`, so nothing is replaced. */
async function transfer(
  call: Call,
  operation: "copyfile" | "movefile",
  { srcFs, srcRemote, dstRemote }: { readonly srcFs: string; readonly srcRemote: string; readonly dstRemote: string },
): Promise<void> {
  const response = await operate(call, operation, { srcFs, srcRemote, dstFs: call.fs, dstRemote });
  if (response === null) throw new Error("the bucket, directory or uploaded file does not exist");
}

/**
 * In a bucket, an object appears atomically, so it is uploaded directly. Elsewhere a partly written file would be
 * visible, so it is uploaded under a temporary name, as a "draft", and then moved into place.
 */
type UploadMode = "direct" | "draft";

async function detectUploadMode(call: Call): Promise<UploadMode> {
  const info = parseResponse(INFO, await operate(call, "fsinfo", {}));
  return info.Features.BucketBased ? "direct" : "draft";
}

/** Removes the drafts that crashed nodes have left behind. */
async function removeOldDrafts(call: Call): Promise<void> {
  for (const name of await listFolder(call, DRAFTS_FOLDER)) {
    if (isOldDraft(name)) await removeObject(call, `${DRAFTS_FOLDER}/${name}`);
  }
}

async function upload(call: Call, key: string, bytes: Bytes, mode: UploadMode): Promise<"created" | "exists"> {
  const stat = await operate(call, "stat", { remote: key, opt: { filesOnly: true } });
  if (parseResponse(STAT, stat).item !== null) return "exists";

  // Upload from a file, because rclone can mistake an interrupted stream for a short object.
  const { folder } = call.daemon;
  const name = newDraftName();
  const draft = `${DRAFTS_FOLDER}/${name}`;
  try {
    await Deno.writeFile(join(folder, name), bytes, { createNew: true, mode: 0o600 });
    await transfer(call, "copyfile", { srcFs: folder, srcRemote: name, dstRemote: mode === "draft" ? draft : key });
  } finally {
    await removeIfExists(join(folder, name));
  }

  if (mode === "direct") return "created";
  await transfer(call, "movefile", { srcFs: call.fs, srcRemote: draft, dstRemote: key });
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
  readonly #daemons: RclonePool;
  /** The uploads in progress. Those of one key are serialised, which makes `create` atomic within this process. */
  readonly #creating = new Map<string, Promise<unknown>>();
  /** Detected before the first upload. */
  #uploadMode: UploadMode | null = null;

  /** @param remote Such as `azure:backups/shop`. */
  constructor(private readonly remote: string, signal: AbortSignal, private readonly clock: Clock = systemClock()) {
    this.#daemons = new RclonePool(clock);
    this.#signal = AbortSignal.any([signal, this.#closing.signal]);
  }

  // These are arrow functions because the layers above a store copy its methods without binding them.
  readonly create = async (key: string, bytes: Bytes): Promise<"created" | "exists"> => {
    while (this.#creating.has(key)) await endOf(this.#creating.get(key));
    const creating = this.#call("store", bytes.length, async (call) => {
      if (this.#uploadMode === null) {
        const mode = await detectUploadMode(call);
        if (mode === "draft") await removeOldDrafts(call);
        this.#uploadMode = mode;
      }
      return await upload(call, key, bytes, this.#uploadMode);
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
    await this.#daemons.stopAll();
  }

  /** Runs an operation with a timeout. rclone's errors carry no codes, so all of them count as transient. */
  async #call<T>(verb: string, sizeBytes: number, run: (call: Call) => Promise<T>): Promise<T> {
    this.#signal.throwIfAborted();
    const fs = this.remote;
    const daemon = this.#daemons.acquire();
    try {
      return await withDeadline(
        this.clock,
        TIMEOUT_MS + slowestTransferMs(sizeBytes),
        this.#signal,
        (signal) =>
          run({ daemon, fs, signal }).catch((error) => {
            throw signal.aborted ? new Error("the request timed out") : error;
          }),
      );
    } catch (error) {
      if (error instanceof ArchiveDamage) throw error;
      // The process may be the cause of the failure, so later calls get a new one.
      this.#daemons.retire(daemon);
      this.#signal.throwIfAborted();
      // The random name of the upload folder would make each repeat of a failure look like a new one.
      const why = rcloneReason(messageOf(error).replaceAll(basename(daemon.folder), ""));
      throw new RepositoryUnavailable(
        `rclone failed to ${verb} objects in ${fs} (${why}): check that "rclone lsf ${fs}" succeeds as the user ` +
          "that runs pgraft",
      );
    } finally {
      this.#daemons.release(daemon);
    }
  }
}
