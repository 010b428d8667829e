/**
 * The receiver's side of a clone (protocol.ts). It turns a directory with any content into a base backup of the source.
 * A failed attempt leaves its files for the next one, but never a directory that PostgreSQL could start.
 *
 * @module
 */
import { isAbsolute, join } from "node:path";
import { forEachInParallel, formatRoundedBytes, messageOf, present, Scope, WorkerThreads } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import type { DataState } from "../host/data_state.ts";
import { createPrivateDir, isDiskFull, writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { CONTROL_FILE } from "../host/layout.ts";
import { BackupFormatError } from "./file_pieces.ts";
import { type DataFrame, decodeDataFrames, FrameWriter } from "./frames.ts";
import {
  batchesIn,
  layoutOf,
  MAX_OPEN_BATCHES,
  plainBytesOf,
  plannedBytes,
  rangesOf,
  type ReceiverMessage,
  type SourceMessage,
  threadCountFor,
} from "./protocol.ts";
import type { ShortenedFile } from "./target_files.ts";
import type { CloneFunctions } from "./thread_main.ts";

const TABLESPACE_LINK = /^pg_tblspc\/\d+$/;

/** How far an attempt has come. */
export interface CloneProgress {
  /** The data that has been compared, and replaced where it differed. */
  readonly doneBytes: number;
  readonly totalBytes: number;
  /** What the source has had to send, including WAL, and before compression. */
  readonly sentBytes: number;
}

/** Asks the source for a backup, and passes it the receiver's requests. The result must end when the signal aborts. */
export type OpenBackup = (
  requests: ReadableStream<Uint8Array<ArrayBuffer>>,
  signal: AbortSignal,
) => AsyncIterable<Uint8Array>;

/** Options of {@linkcode receiveBackup}. */
export interface ReceiveOptions {
  /** The directory to overwrite. It need not exist. */
  readonly target: string;
  /** A directory from which the blocks that the target lacks are copied before the comparison. It is only read. */
  readonly seed: string | null;
  /** Names the source in errors. */
  readonly sourceName: string;
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** The OIDs of the tablespaces that the source must have. */
  readonly requiredTablespaces?: readonly string[];
  readonly openBackup: OpenBackup;
  readonly signal?: AbortSignal | undefined;
  readonly onProgress?: ((progress: CloneProgress) => void) | undefined;
}

type SourceFrame<Type> = DataFrame<Extract<SourceMessage, { type: Type }>>;

/**
 * Makes `target` a complete and durable base backup. Once this has settled, nothing writes to it anymore.
 *
 * @throws {InstanceError} For any failure.
 */
export async function receiveBackup(data: DataDir, options: ReceiveOptions): Promise<void> {
  const { target, sourceName, signal } = options;
  const receiver = new BackupReceiver(data, options);
  try {
    await data.makeUnstartable(target);
    await receiver.run();
  } catch (error) {
    // The next attempt needs other WAL, and the disk may be short of space.
    await data.makeUnstartable(target);
    // Check for cancellation first, because it can surface as any error of the stream.
    if (signal?.aborted) throw new InstanceError("aborted", `Cloning from ${sourceName} was aborted`);
    if (isDiskFull(error)) throw noSpaceForClone(error, receiver.missingBytes, await data.inspect());
    if (error instanceof InstanceError) throw error;
    throw new InstanceError(
      "command_failed",
      `Cloning from ${sourceName} failed: ${messageOf(error)}. The next attempt reuses what has been copied`,
    );
  }
}

function noSpaceForClone(cause: unknown, missingBytes: number, oldData: DataState): InstanceError {
  const hint = oldData.kind === "empty"
    ? ""
    : ". To overwrite the old data directory instead, run pgraft ctl node reinit NODE --discard";
  return new InstanceError(
    "disk_full",
    `${messageOf(cause)}. The clone needs up to ${formatRoundedBytes(missingBytes)} more, plus WAL, and resumes ` +
      `when that is free${hint}`,
  );
}

/** The state of one incoming backup. */
class BackupReceiver {
  /** An upper bound on the disk space that the data files still need. */
  missingBytes = 0;
  readonly #threads = new WorkerThreads<CloneFunctions>("clone.js");
  /** Receives the answer to each open batch, or null if none will come. */
  readonly #waiting = new Map<number, (blocks: SourceFrame<"blocks"> | null) => void>();
  readonly #shortened: ShortenedFile[] = [];
  readonly #progress = { doneBytes: 0, totalBytes: 0, sentBytes: 0 };
  /** Whether every batch has been written. */
  #isCopied = false;

  constructor(private readonly data: DataDir, private readonly options: ReceiveOptions) {}

  async run(): Promise<void> {
    const { target, openBackup, signal } = this.options;
    await using threads = this.#threads;
    await using scope = new Scope(signal);
    scope.onAbort(() => {
      threads.cancel();
      for (const resolve of this.#waiting.values()) resolve(null);
    });
    using requests = new FrameWriter<ReceiverMessage>();
    requests.queue({ type: "accepts_zstd" });
    const frames = withoutKeepalives(openBackup(requests.readable, scope.signal));
    scope.defer(async () => void await frames.return(undefined));

    const { value: first } = await frames.next();
    if (first?.header.type !== "begin") throw new BackupFormatError("The backup stream has no begin frame");
    this.#checkSource(first.header);
    const plan = await this.#prepare(first.data);

    // The first failure ends all other work, and is the one to report.
    const failures: unknown[] = [];
    const fail = (error: unknown): null => {
      failures.push(error);
      scope.abort();
      return null;
    };
    const copy = async (): Promise<void> => {
      const copyBatch = (batch: number): Promise<unknown> =>
        this.#copyBatch(plan, batch, requests, scope.signal).catch((error) => {
          fail(error);
          throw error;
        });
      await forEachInParallel(batchesIn(plan), MAX_OPEN_BATCHES, copyBatch);
      this.#isCopied = true;
      requests.queue({ type: "done" });
    };
    const [end] = await Promise.all([this.#readToEnd(frames).catch(fail), copy().catch(fail)]);
    if (failures.length > 0) throw failures[0];

    const { header: { label }, data: control } = present(end, "the last frame");
    this.options.onProgress?.({ ...this.#progress });
    await threads.call("finishTarget", { target, data: plan, shortened: this.#shortened });
    await writeDurably(join(target, "backup_label"), label);
    // Without this file no server starts, so it comes last.
    await writeDurably(join(target, CONTROL_FILE), control);
    await threads.call("checkBackupWal", { target, label, major: first.header.major });
  }

  /** Rejects a backup of another cluster or major version, before anything is overwritten. */
  #checkSource({ systemId, major }: SourceFrame<"begin">["header"]): void {
    const { binaries } = this.data.options;
    const { sourceName, systemId: expectedId } = this.options;
    if (expectedId !== null && expectedId !== systemId) {
      throw new InstanceError(
        "foreign_data",
        `The server on ${sourceName} has system identifier ${systemId}, expected ${expectedId}. Check the address`,
      );
    }
    if (major !== binaries.major) {
      throw new InstanceError(
        "bad_version",
        `The server on ${sourceName} is version ${major}, but the binaries in "${binaries.dir}" are version ` +
          `${binaries.version}. Use the same major version on all nodes`,
      );
    }
  }

  /** Gives the target the plan's directories, and checks that the rest fits. Returns the plan, which has moved. */
  async #prepare(plan: Uint8Array<ArrayBuffer>): Promise<Uint8Array<ArrayBuffer>> {
    const { target, requiredTablespaces = [], onProgress } = this.options;
    const { directories, tablespaces } = layoutOf(plan);
    requireTablespaces(requiredTablespaces, [...directories, ...tablespaces.map(({ path }) => path)]);
    for (const { path, location } of tablespaces) {
      if (TABLESPACE_LINK.test(path) && isAbsolute(location)) continue;
      throw new BackupFormatError(`Tablespace "${path}" in "${location}" is not valid`);
    }
    await createPrivateDir(target);
    await this.data.walDisk.place(target);
    await this.data.linkTablespaces(target, tablespaces);

    const prepared = await this.#threads.call("prepareTarget", { target, data: plan });
    this.#threads.maxThreads = threadCountFor(prepared.totalBytes);
    this.#progress.totalBytes = prepared.totalBytes;
    onProgress?.({ ...this.#progress });
    this.missingBytes = prepared.missingBytes;
    await this.#threads.call("checkSpace", { directory: target, bytes: prepared.missingBytes });
    return prepared.data;
  }

  async #copyBatch(
    plan: Uint8Array,
    batch: number,
    requests: FrameWriter<ReceiverMessage>,
    signal: AbortSignal,
  ): Promise<void> {
    const { target, seed, onProgress } = this.options;
    const progress = this.#progress;
    const ranges = rangesOf(plan, batch);
    // From here on, a full disk may also be that of a tablespace.
    this.missingBytes = progress.totalBytes - progress.doneBytes;
    const { data: digests } = await this.#threads.call("hashBatch", { target, seed, ranges });

    signal.throwIfAborted();
    const answer = Promise.withResolvers<SourceFrame<"blocks"> | null>();
    this.#waiting.set(batch, answer.resolve);
    requests.queue({ type: "compare", batch }, digests);
    const blocks = await answer.promise;
    signal.throwIfAborted();

    const { header, data } = present(blocks, "the blocks of a batch");
    this.#shortened.push(...await this.#threads.call("writeBatch", { target, ranges, results: header.ranges, data }));
    for (const result of header.ranges) progress.sentBytes += plainBytesOf(result);
    progress.doneBytes += plannedBytes(ranges);
    onProgress?.({ ...progress });
  }

  /** Hands each answer to its batch, writes the WAL, and returns the last frame. */
  async #readToEnd(frames: AsyncIterable<DataFrame<SourceMessage>>): Promise<SourceFrame<"end">> {
    for await (const { header, data } of frames) {
      if (header.type === "end" && this.#isCopied) return { header, data };
      if (header.type === "wal") {
        this.#progress.sentBytes += header.plainBytes ?? data.length;
        await this.#threads.call("writeWal", { ...header, target: this.options.target, data });
        continue;
      }
      if (header.type !== "blocks" || !this.#waiting.has(header.batch)) {
        throw new BackupFormatError(`The backup stream has an unexpected ${header.type} frame`);
      }
      this.#waiting.get(header.batch)?.({ header, data });
      this.#waiting.delete(header.batch);
    }
    throw new BackupFormatError("The backup stream ended before its last frame");
  }
}

/**
 * Rejects a standby that lacks a tablespace of the primary. Its clone would replay CREATE TABLESPACE later, and adopt
 * any files that earlier data of this node has left in that location.
 */
function requireTablespaces(oids: readonly string[], sourcePaths: readonly string[]): void {
  const missingOid = oids.find((oid) => !sourcePaths.includes(`pg_tblspc/${oid}`));
  if (missingOid === undefined) return;
  throw new Error(
    `That standby lacks the tablespace with OID ${missingOid}, which the primary has. It is a valid source once it ` +
      "has replayed CREATE TABLESPACE",
  );
}

/** Decodes the source's frames, and throws the error that it reports. */
async function* withoutKeepalives(bytes: AsyncIterable<Uint8Array>): AsyncGenerator<DataFrame<SourceMessage>, void> {
  for await (const frame of decodeDataFrames<SourceMessage>(bytes)) {
    if (frame.header.type === "failed") throw new Error(frame.header.why);
    if (frame.header.type !== "wait") yield frame;
  }
}
