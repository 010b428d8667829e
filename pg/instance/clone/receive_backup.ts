/**
 * The receiving side of a clone between agents. It writes the frames of backup_stream.ts into a staging directory.
 *
 * @module
 */
import { isAbsolute, join } from "node:path";
import { destroyPath, forEachInParallel, removeIfExists, syncPath } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { asDiskFull, writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { makeLocation, UNFINISHED } from "../host/tablespaces.ts";
import { BackupFormatError, type FilePieces, makeDirectories, writePieces } from "./file_pieces.ts";
import { type BackupFrame, decodeBackup } from "./frames.ts";
import type { Tablespace } from "./listing.ts";

/** The limit on concurrent fsyncs. */
const MAX_SYNCING = 16;

/** The receiver's expectations of a backup. */
interface BackupExpectations {
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** Where it comes from, for errors. */
  readonly from: string;
  /** Called with the progress. */
  readonly onProgress?: ((doneBytes: number, totalBytes: number) => void) | undefined;
}

/**
 * Writes a streamed backup into a staging directory. The label comes last, after all else is synced; without it the
 * directory must not be started.
 *
 * @throws {InstanceError} If the cluster or version is wrong, or the disk is too small.
 * @throws {BackupFormatError} If the stream is truncated.
 */
export async function writeBackup(
  dataDir: DataDir,
  staging: string,
  bytes: AsyncIterable<Uint8Array>,
  expected: BackupExpectations,
): Promise<void> {
  await new BackupReceiver(dataDir, staging, expected).write(bytes);
}

/** The state of one incoming backup. */
class BackupReceiver {
  /** The files and directories to sync, relative to the staging directory. */
  readonly #written = new Set<string>();
  /** The tablespace directories created so far, which are outside the staging directory. */
  readonly #locations: string[] = [];
  /** The content of `backup_label`, which arrives in the `end` frame. */
  #label = "";

  constructor(
    private readonly dataDir: DataDir,
    private readonly staging: string,
    private readonly expected: BackupExpectations,
  ) {}

  async write(bytes: AsyncIterable<Uint8Array>): Promise<void> {
    const { staging } = this;
    try {
      await writePieces(staging, this.#receivePieces(bytes), { isDurable: true });
      // Make everything durable before the label declares the backup complete.
      await forEachInParallel(this.#written, MAX_SYNCING, (path) => syncPath(join(staging, path)));
      for (const location of this.#locations) {
        await removeIfExists(join(location, UNFINISHED));
        await syncPath(location);
      }
      await writeDurably(join(staging, "backup_label"), this.#label);
    } catch (error) {
      // The caller removes the staging directory, but the tablespaces are outside it.
      for (const location of this.#locations) await destroyPath(location, { kind: "scratch" });
      throw asDiskFull(error, staging);
    }
  }

  /** Yields the file content, and handles all other frames. It completes only after a valid `end` frame. */
  async *#receivePieces(bytes: AsyncIterable<Uint8Array>): AsyncGenerator<FilePieces> {
    // Null until the `begin` frame has arrived.
    let totalBytes: number | null = null;
    let doneBytes = 0;
    let pieces = 0;
    for await (const { frame, data } of decodeBackup(bytes)) {
      // `wait` is a keepalive, and `links` concerns only major upgrades.
      if (frame.type === "wait" || frame.type === "links") continue;
      if (frame.type === "failed") throw new InstanceError("command_failed", frame.why);
      if (frame.type === "begin") {
        await checkSource(this.dataDir, this.expected, frame);
        await makeDirectories(this.staging, frame, (tablespace) => this.#createTablespace(tablespace));
        for (const path of frame.directories) this.#written.add(path);
        totalBytes = frame.totalBytes;
        continue;
      }

      // The remaining frames, `piece` and `end`, are accepted only after the source has been checked.
      if (totalBytes === null) throw new BackupFormatError("The backup stream does not start with a begin frame");
      if (frame.type === "end") {
        if (frame.pieces !== pieces) {
          throw new BackupFormatError(`Received ${pieces} chunks of the backup stream, expected ${frame.pieces}`);
        }
        this.#label = frame.label;
        return;
      }

      yield [frame.path, [{ ...frame, data }]];
      this.#written.add(frame.path);
      pieces += 1;
      doneBytes += data.length;
      // The announced total is an estimate, made when the source listed its files.
      this.expected.onProgress?.(doneBytes, Math.max(totalBytes, doneBytes));
    }
    throw new BackupFormatError("The backup stream ended before its last frame");
  }

  /** Uses the source's location if it is free. The marker lets a later clone remove it after a crash. */
  async #createTablespace({ location }: Tablespace): Promise<string> {
    if (!isAbsolute(location)) throw new BackupFormatError(`Tablespace location "${location}" is not an absolute path`);
    const directory = await makeLocation(location, this.staging);
    await writeDurably(join(directory, UNFINISHED), this.staging);
    this.#locations.push(directory);
    return directory;
  }
}

/** Rejects a backup of another cluster or major version, or one that does not fit on the disk. */
async function checkSource(
  data: DataDir,
  expected: BackupExpectations,
  { systemId, major, totalBytes, tablespaces }: Extract<BackupFrame, { type: "begin" }>,
): Promise<void> {
  const { binaries } = data.options;
  if (expected.systemId !== null && expected.systemId !== systemId) {
    throw new InstanceError(
      "foreign_data",
      `The server at ${expected.from} has system identifier ${systemId}, expected ` +
        `${expected.systemId}. Check the address`,
    );
  }
  if (major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The server at ${expected.from} is version ${major}, but the binaries in "${binaries.dir}" are version ` +
        `${binaries.version}. Use the same major version on all nodes`,
    );
  }

  // The total includes the tablespaces, which have disks of their own.
  if (tablespaces.length > 0) return;
  const freeBytes = await data.diskFreeBytes({ withWal: false });
  if (freeBytes !== null && totalBytes > freeBytes) throw noSpaceForClone(data, totalBytes, freeBytes);
}

/** The error for a clone that does not fit on the disk. */
export function noSpaceForClone({ path }: DataDir, needBytes: number, freeBytes: number): InstanceError {
  return new InstanceError(
    "disk_full",
    `The clone requires ${needBytes} bytes on the file system of "${path}", but only ${freeBytes} bytes are free. ` +
      "Free disk space, or delete the old data directory first with pgraft ctl node reinit NODE --discard",
  );
}
