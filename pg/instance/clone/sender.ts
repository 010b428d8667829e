/**
 * The source's side of a clone (protocol.ts). It takes a base backup with PostgreSQL's low-level API. Completed WAL
 * segments are interleaved with the data, so the source does not have to retain all WAL until a long clone ends.
 *
 * @module
 */
import {
  endOf,
  forEachInParallel,
  messageOf,
  Mutex,
  pathExists,
  randomId,
  type RateLimiter,
  Scope,
  WorkerThreads,
} from "../../../base/mod.ts";
import { type ControlData, readControl } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { CLOCK } from "../host/polling.ts";
import type { Connections, DedicatedConnection } from "../server/connection.ts";
import { ReplicationSlots } from "../server/slots.ts";
import {
  HISTORY_FILE_NAME,
  listWalFiles,
  SEGMENT_FILE_NAME,
  segmentOf,
  timelineOfName,
  walSegmentName,
} from "../wal/file_names.ts";
import { startBackup, type StartedBackup } from "./backup_mode.ts";
import { BackupFormatError, readControlFile, readPieces } from "./file_pieces.ts";
import { decodeDataFrames, FrameWriter } from "./frames.ts";
import { DATA_PAGE_BYTES, type RelationList } from "./pages.ts";
import {
  BATCH_BYTES,
  type CheckedLsn,
  MAX_OPEN_BATCHES,
  plannedBytes,
  rangesOf,
  type ReceiverMessage,
  type SourceMessage,
  threadCountFor,
} from "./protocol.ts";
import type { CloneFunctions } from "./thread_main.ts";

/** Starting a backup runs a checkpoint, which can take long on a slow disk. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
/** The timeout of a backup's queries, except for its start and stop. */
const STATEMENT_TIMEOUT_MS = 30_000;
/** How often completed WAL segments are sent, so that they can be recycled. */
export const WAL_INTERVAL_MS = 1000;

/** A standby that is not streaming may have diverged. Checksums can be verified only with the usual sizes. */
const SOURCE_STATE = `
select pg_catalog.pg_is_in_recovery() as "isStandby",
  (select received_tli from pg_catalog.pg_stat_wal_receiver where status = 'streaming') as "streamedTimeline",
  pg_catalog.current_setting('block_size') = $1 and pg_catalog.current_setting('segment_size') = '1GB'
    as "hasStandardPages"`;

interface SourceState {
  readonly isStandby: boolean;
  readonly streamedTimeline: number | null;
  readonly hasStandardPages: boolean;
}

/** Options of {@linkcode sendBackup}. */
export interface SendOptions {
  /** Opens the stream of the receiver's requests. It must end when the signal aborts. */
  readonly openRequests: (signal: AbortSignal) => AsyncIterable<Uint8Array>;
  /** The receiver's slot, which retains the WAL that has not been sent. Without one, a temporary slot is used. */
  readonly slotName?: string;
  /** Aborts the backup. */
  readonly signal?: AbortSignal;
  /** Limits the reads of data files. */
  readonly limiter?: RateLimiter;
  /** The relations of which only the file sizes are copied. */
  readonly sparseRelations?: RelationList;
}

/** A backup that is being sent. */
export interface OutgoingBackup {
  /** Cancelling it aborts the backup. */
  readonly frames: ReadableStream<Uint8Array<ArrayBuffer>>;
  /** Resolves when the source has released all resources. It never rejects: the receiver gets any error. */
  readonly ended: Promise<void>;
}

/** A started backup, with the server's pg_control as of its checkpoint. */
interface RunningBackup extends ControlData, StartedBackup {
  readonly checkedLsn: CheckedLsn;
}

/**
 * Sends a base backup. A streaming standby is a valid source: it has the WAL up to the minimum recovery point in
 * pg_control, which is read last.
 */
export function sendBackup(data: DataDir, connections: Connections, options: SendOptions): OutgoingBackup {
  const sender = new BackupSender(data, connections, options);
  return { frames: sender.output.readable, ended: sender.run() };
}

/** The state of one outgoing backup. */
class BackupSender {
  readonly output = new FrameWriter<SourceMessage>();
  readonly #scope: Scope;
  readonly #threads = new WorkerThreads<CloneFunctions>("clone.js");
  /** Held while WAL is sent. Batches wait for it, so that the WAL does not fall behind. */
  readonly #sendingWal = new Mutex();
  /** The first WAL segment that has not been sent. */
  #nextSegment = 0;
  #walCheckedAtMs = CLOCK.nowMs();
  /** Whether the receiver has said that it can decompress. */
  #mayCompress = false;

  constructor(
    private readonly data: DataDir,
    private readonly connections: Connections,
    private readonly options: SendOptions,
  ) {
    this.#scope = new Scope(options.signal);
  }

  async run(): Promise<void> {
    const { output } = this;
    await using scope = this.#scope;
    scope.onAbort(() => this.#threads.terminate());
    scope.onAbort(() => output[Symbol.dispose]());
    const { closed } = output;
    endOf(closed).then(() => scope.abort());
    try {
      // The session may be idle for the entire backup. The agent's sessions have no idle timeout.
      const session = await this.connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
      // The server ends a backup, and drops a temporary slot, with the session that began it.
      scope.onAbort(() => session.end());
      await this.#send(await this.#begin(session));
    } catch (error) {
      this.#fail(error);
    }
  }

  /** Reports the first failure at once, since the receiver may be waiting for a batch, and ends all other work. */
  #fail(error: unknown): void {
    if (this.#scope.signal.aborted) return;
    const why = messageOf(error);
    this.data.options.log("warning", "clone_send_failed", "Could not send a base backup to another node", {
      reason: why,
    });
    this.output.queue({ type: "failed", why });
    this.#scope.abort();
  }

  /** Checks that this server is a primary or a streaming standby, and starts the backup. */
  async #begin(session: DedicatedConnection): Promise<RunningBackup> {
    const { data } = this;
    const [source] = await session.run<SourceState>(SOURCE_STATE, [String(DATA_PAGE_BYTES)], STATEMENT_TIMEOUT_MS);
    if (!source || (source.isStandby && source.streamedTimeline === null)) {
      throw new InstanceError(
        "query_failed",
        "The source node is neither a primary nor a streaming standby. Clone from the primary",
      );
    }

    if (this.options.slotName === undefined) {
      // It reserves WAL at once, and is created first, so that it retains all of the backup's WAL.
      await session.run(
        "select pg_catalog.pg_create_physical_replication_slot($1, true, true)",
        [`pgraft_backup_${randomId()}`],
        STATEMENT_TIMEOUT_MS,
      );
    }
    const backup = await startBackup(session, data.options.binaries.major, "pgraft", CHECKPOINT_TIMEOUT_MS);
    const control = await readControl(data.path);
    if (!control.ok) {
      throw new InstanceError(
        "unreadable_data",
        `Invalid pg_control in "${data.path}": ${control.reason}. Check the disk`,
      );
    }
    // WAL segments are read from the checkpoint's timeline only, so a standby must still be streaming that one.
    if (source.isStandby && source.streamedTimeline !== control.value.timeline) throw timelineMismatch(data);

    this.#nextSegment = segmentOf(backup.startLsn, control.value.segmentBytes);
    const checkedLsn = control.value.hasChecksums && source.hasStandardPages ? backup.startLsn : null;
    return { ...control.value, ...backup, checkedLsn };
  }

  async #send(backup: RunningBackup): Promise<void> {
    const { path: dataDir, options: { binaries, secretPaths = [] } } = this.data;
    const { sparseRelations = "" } = this.options;
    const { data: plan, totalBytes } = await this.#threads.call("planClone", { dataDir, secretPaths, sparseRelations });
    this.#threads.maxThreads = threadCountFor(totalBytes);
    await this.output.send({ type: "begin", systemId: backup.systemId, major: binaries.major }, plan.slice());

    await forEachInParallel(
      this.#comparisons(),
      MAX_OPEN_BATCHES,
      ({ batch, digests }) => this.#sendBatch(backup, plan, batch, digests).catch((error) => this.#fail(error)),
    );
    this.#scope.signal.throwIfAborted();
    await this.#finish(backup);
  }

  /** Yields the receiver's requests, until it is done. */
  async *#comparisons(): AsyncGenerator<{ batch: number; digests: Uint8Array }> {
    try {
      const requests = this.options.openRequests(this.#scope.signal);
      for await (const { header, data } of decodeDataFrames<ReceiverMessage>(requests)) {
        if (header.type === "done") return;
        if (header.type === "accepts_zstd") this.#mayCompress = true;
        if (header.type === "compare") yield { batch: header.batch, digests: data };
      }
      throw new BackupFormatError("The receiving node has ended the clone");
    } catch (error) {
      // The running batches may be waiting for that node to read.
      this.#fail(error);
    }
  }

  async #sendBatch(backup: RunningBackup, plan: Uint8Array, batch: number, digests: Uint8Array): Promise<void> {
    const ranges = rangesOf(plan, batch);
    await this.options.limiter?.admit(plannedBytes(ranges), this.#scope.signal);
    await this.#sendingWal.run(() => this.#sendCompletedWal(backup));
    const read = await this.#threads.call("readBatch", {
      dataDir: this.data.path,
      ranges,
      checkedLsn: backup.checkedLsn,
      mayCompress: this.#mayCompress,
      data: digests,
    });
    await this.output.send({ type: "blocks", batch, ranges: read.ranges }, read.data);
  }

  /** Sends the WAL segments that the server has completed, and advances the receiver's slot past them. */
  async #sendCompletedWal(backup: RunningBackup): Promise<void> {
    if (CLOCK.nowMs() - this.#walCheckedAtMs < WAL_INTERVAL_MS) return;
    const endSegment = segmentOf(await backup.walEnd(STATEMENT_TIMEOUT_MS), backup.segmentBytes);
    const hasNewSegments = endSegment > this.#nextSegment;
    await this.#sendWalBefore(backup, endSegment);
    this.#walCheckedAtMs = CLOCK.nowMs();

    const { slotName } = this.options;
    if (slotName === undefined || !hasNewSegments) return;
    // A failure only retains more WAL until the next time.
    await new ReplicationSlots(this.connections).advanceSlots(new Map([[slotName, endSegment * backup.segmentBytes]]))
      .catch((error) =>
        this.data.options.log("debug", "wal_retention_failed", "Could not advance a slot", { reason: messageOf(error) })
      );
  }

  /** Stops the backup, and sends the remaining WAL that the copy needs to become consistent. */
  async #finish(backup: RunningBackup): Promise<void> {
    const { data } = this;
    const control = await readControlFile(data.path);
    // This fails if the server has restarted meanwhile, because the session has ended and never reconnects.
    const { lsn, label } = await backup.stop();
    // A standby may have switched timelines meanwhile, in which case the backup would end on the new one. A primary has
    // no minimum recovery point, so its value is 0.
    const endTimeline = (await data.control())?.minRecoveryTimeline;
    if (endTimeline && endTimeline !== backup.timeline) throw timelineMismatch(data);

    // `lsn` is exclusive: at a segment boundary, the next segment is not needed.
    await this.#sendWalBefore(backup, segmentOf(lsn - 1, backup.segmentBytes) + 1);
    // Recovery probes timeline IDs consecutively, so also send the placeholder history files of IDs that were skipped.
    for (const name of await listWalFiles(data.path, HISTORY_FILE_NAME)) await this.#sendWalFile(name);
    await this.output.send({ type: "end", label }, control);
  }

  /** Sends the WAL segments before `endSegment`. */
  async #sendWalBefore({ timeline, segmentBytes }: RunningBackup, endSegment: number): Promise<void> {
    for (; this.#nextSegment < endSegment; this.#nextSegment++) {
      const name = walSegmentName(timeline, this.#nextSegment, segmentBytes);
      const sentBytes = await this.#sendWalFile(name);
      // A segment is recycled by renaming it, after which an open file may have been read with newer content.
      if (sentBytes === segmentBytes && await pathExists(this.data.file(`pg_wal/${name}`))) continue;

      // After a promotion or a switch of timelines, the segment was never written under this name.
      const newestName = (await listWalFiles(this.data.path, SEGMENT_FILE_NAME)).at(-1) ?? name;
      if (timelineOfName(newestName) > timeline) throw timelineMismatch(this.data);
      throw new InstanceError(
        "command_failed",
        `WAL segment ${name} in "${this.data.path}" has already been removed: the WAL written during the clone ` +
          "exceeded max_slot_wal_keep_size. Increase that parameter",
      );
    }
  }

  /** Sends a file of `pg_wal`, or nothing if it is gone. Returns the number of bytes. */
  async #sendWalFile(name: string): Promise<number> {
    let sentBytes = 0;
    for await (const { offset, data } of readPieces(this.data.path, `pg_wal/${name}`, new Uint8Array(BATCH_BYTES))) {
      this.#scope.signal.throwIfAborted();
      const plain = { data: data.slice() };
      const { data: payload, ...size } = this.#mayCompress ? await this.#threads.call("compressWal", plain) : plain;
      await this.output.send({ type: "wal", name, offset, ...size }, payload);
      sentBytes += data.length;
    }
    return sentBytes;
  }
}

/** The error for a backup whose WAL would span two timelines. */
function timelineMismatch({ path }: DataDir): InstanceError {
  return new InstanceError(
    "command_failed",
    `The standby in "${path}" has switched timelines since its last checkpoint. Clone from the ` +
      "primary, or try again later",
  );
}
