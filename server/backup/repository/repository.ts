/**
 * Opens a backup repository, in two steps. {@linkcode accessRepository} selects the storage driver, and gives access to
 * the raw objects. {@linkcode openRepository} or {@linkcode openForRestore} then adds compression, authentication and
 * the workers.
 *
 * A repository's marker is a small object with a random ID and the name of the owning cluster (`marker.ts`).
 *
 * @module
 */
import {
  type ArchiveIdentity,
  ARCHIVES_FOLDER,
  type BackupKey,
  createJsonObject,
  type ObjectStore,
  storeOfArchive,
} from "../../../pg/backup/archive/mod.ts";
import { type BackupProgress, type RetryOptions, withRetries } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { createDirectoryStore } from "../storage/directory.ts";
import { PROBES_FOLDER, withOwnObjects } from "../storage/object_names.ts";
import { withEncoding } from "./encoding.ts";
import { Envelopes, type Protection, type Waivers } from "./envelope.ts";
import { MARKER_KEY, missingMarkerError, readMarker, REPOSITORY_FORMAT } from "./marker.ts";
import { type ArchiveStore, WorkerPool } from "./worker_pool.ts";

/** A connection to a repository's storage, whose contents have not been checked yet. */
export interface RepositoryAccess extends Disposable {
  readonly name: string;
  readonly settings: NodeConfig["backup"];
  /** The objects as they are stored. */
  readonly raw: ObjectStore;
  /** If set, calls are retried while the repository is unavailable. */
  readonly retry: RetryOptions | null;
  readonly workers: WorkerPool;
}

/** An open repository, whose objects are encoded on writing and authenticated on reading. */
export interface BackupRepository {
  /** Nodes that read the same ID see the same repository. */
  readonly marker: string;
  readonly cluster: string;
  readonly store: ObjectStore;
  /** The objects of one archive. `onStored` gets the size of each new one. */
  archive(id: string, onStored?: (bytes: number) => void): ArchiveStore;
  /** Throws unless the marker is still there. An unmounted directory looks empty. */
  confirm(): Promise<void>;
  /** Returns a view for long operations, whose calls are retried while the repository is unavailable. */
  retrying(retry: RetryOptions): BackupRepository;
}

/**
 * Connects to a repository, loading its driver on demand. The signal aborts all calls. Long operations pass
 * `onProgress`, which enables retries and receives reports of the waiting.
 */
export async function accessRepository(
  name: string,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
  onProgress?: BackupProgress,
): Promise<RepositoryAccess> {
  using stack = new DisposableStack();
  const raw = withOwnObjects(await openStore(name, settings, signal, stack), name);
  const workers = new WorkerPool(name, settings, signal);
  stack.defer(workers.close);
  // The first read is not retried, so that a wrong address fails immediately.
  if (onProgress) await raw.read(MARKER_KEY);
  const owned = stack.move();
  const retry = onProgress ? { signal, onProgress } : null;
  return { name, settings, raw, retry, workers, [Symbol.dispose]: () => owned.dispose() };
}

/** Opens the driver for an absolute path, an `s3:` URL or an `rclone:` remote. Its cleanup is added to `stack`. */
async function openStore(
  name: string,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
  stack: DisposableStack,
): Promise<ObjectStore> {
  if (name.startsWith("/")) {
    // Objects written to an empty mount point would be lost, so all but the marker and probes require the marker.
    const mountGuard = (top: string): string[] => [MARKER_KEY, PROBES_FOLDER].includes(top) ? [] : [MARKER_KEY];
    return createDirectoryStore(name, signal, mountGuard);
  }
  if (name.startsWith("s3:")) {
    const { openS3Repository } = await import("../storage/s3.ts");
    return stack.use(await openS3Repository(name, settings, signal));
  }
  const { RcloneStore } = await import("../storage/rclone.ts");
  const store = new RcloneStore(name.slice("rclone:".length), signal);
  // Disposal never rejects, and the caller need not wait for rclone to exit.
  stack.defer(() => {
    store[Symbol.asyncDispose]();
  });
  return store;
}

/** Opens a repository without changing it. Returns null if it has no marker. */
export async function openRepository(
  access: RepositoryAccess,
  protection: () => Protection,
): Promise<BackupRepository | null> {
  const marker = await readMarker(access);
  return marker && repositoryWith(marker, access, protection);
}

/**
 * Opens a repository for reading, even if it has lost its marker. The result has an empty `marker` and `cluster`, so
 * its `confirm` must not be used.
 */
export function openForRestore(
  access: RepositoryAccess,
  keys: readonly BackupKey[],
  waivers: Waivers | null = null,
): BackupRepository {
  return repositoryWith({ id: "", cluster: "" }, access, () => ({ keys, encrypts: false, waivers }));
}

function repositoryWith(
  marker: { id: string; cluster: string },
  access: RepositoryAccess,
  protection: () => Protection,
): BackupRepository {
  const { name, retry } = access;
  const { compress } = access.settings;
  const raw = retry ? withRetries(access.raw, retry) : access.raw;
  const { id, cluster } = marker;
  const envelopes = new Envelopes(protection);
  return {
    marker: id,
    cluster,
    store: withEncoding(raw, { compress, envelopes }),
    archive(archive, onStored): ArchiveStore {
      const inProcess = storeOfArchive(withEncoding(raw, { compress, envelopes }, onStored), archive);
      return access.workers.storeFor(inProcess, { archive, protection, retry, onStored });
    },
    async confirm(): Promise<void> {
      if ((await readMarker({ name, raw }))?.id !== marker.id) throw missingMarkerError(name);
    },
    retrying: (retry) => repositoryWith(marker, { ...access, retry }, protection),
  };
}

/**
 * Writes the marker that assigns a repository to a cluster, unless one exists.
 *
 * @param lost The archive whose lost marker is to be restored. A directory must still contain that archive.
 */
export async function createRepositoryMarker(
  { name, raw }: RepositoryAccess,
  cluster: string,
  lost?: Pick<ArchiveIdentity, "id" | "marker">,
): Promise<void> {
  // The usual store writes a marker even into an empty mount point. This one first looks for the archive's folders.
  const store = lost && name.startsWith("/")
    ? createDirectoryStore(name, new AbortController().signal, () => [lost.id, ARCHIVES_FOLDER])
    : raw;
  await createJsonObject(store, MARKER_KEY, {
    format: REPOSITORY_FORMAT,
    id: lost?.marker ?? crypto.randomUUID(),
    cluster,
  });
}
