import * as v from "valibot";
import { forEachInParallel } from "../../../base/mod.ts";
import {
  type ArchiveDamage,
  type ArchiveIdentity,
  ARCHIVES_FOLDER,
  type BackupKey,
  createJsonObject,
  damageOf,
  type ObjectStore,
  oldFormatError,
  storeOfArchive,
} from "../../../pg/backup/archive/mod.ts";
import {
  type BackupProgress,
  concurrencyOf,
  type RetryOptions,
  runDataTask,
  withRetries,
} from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { createDirectoryStore } from "./directory.ts";
import { withOwnObjects } from "./object_names.ts";
import { Envelopes, type Protection, type Waivers, withEncoding } from "./envelope.ts";
import { WorkerPool } from "./worker_pool.ts";

const FORMAT = 2;
const MARKER_KEY = "pgraft-target.json";
const END_NOTICES_FOLDER = "ended";
const MAX_END_NOTICE_BYTES = 500;
const MARKER = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({ format: v.picklist([1, FORMAT]), id: v.string(), cluster: v.string() }),
);

/** What every later format keeps in its marker, so that this build can say which version it needs. */
const NEWER_MARKER = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({
    format: v.pipe(v.number(), v.minValue(FORMAT + 1)),
    since: v.pipe(v.string(), v.regex(/^[\w.-]{1,40}$/)),
  }),
);

/** The way to a target, which has not been looked at yet. */
export interface RepositoryAccess extends Disposable {
  readonly name: string;
  readonly settings: NodeConfig["backup"];
  /** The objects as they are stored. */
  readonly raw: ObjectStore;
  /** Unless null, calls wait for a target that has gone away. */
  readonly retry: RetryOptions | null;
  readonly workers: WorkerPool;
}

/** A target whose marker has been read. */
export interface BackupRepository {
  /** Members that read the same ID see the same target. */
  readonly marker: string;
  readonly cluster: string;
  readonly store: ObjectStore;
  /** The objects of one archive. `onStored` gets the size of each new one. */
  archive(id: string, onStored?: (bytes: number) => void): ObjectStore;
  /** Reads and checks objects of an archive. Returns why each damaged or missing one is, by its key. */
  verify(archive: string, keys: readonly string[], signal: AbortSignal): Promise<Map<string, ArchiveDamage>>;
  /** Throws unless the marker is still there. An unmounted directory looks empty. */
  confirm(): Promise<void>;
  /** The same target for long work, whose calls wait while it is away. */
  retrying(retry: RetryOptions): BackupRepository;
}

/**
 * Prepares the way to a target, and loads the code for its kind. The signal ends all its calls. With `onProgress` it is
 * for long work, which waits while the target is away.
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
  // A wrong address is said at once, and not waited for.
  if (onProgress) await raw.read(MARKER_KEY);
  const owned = stack.move();
  const retry = onProgress ? { signal, onProgress } : null;
  return { name, settings, raw, retry, workers, [Symbol.dispose]: () => owned.dispose() };
}

async function openStore(
  name: string,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
  stack: DisposableStack,
): Promise<ObjectStore> {
  if (name.startsWith("/")) {
    // An object in a directory that is not mounted would be lost, and would pass for the archive.
    return createDirectoryStore(name, signal, (top) => [MARKER_KEY, "probes"].includes(top) ? [] : [MARKER_KEY]);
  }
  if (name.startsWith("s3:")) {
    return stack.use(await (await import("./s3.ts")).openS3Repository(name, settings, signal));
  }
  const { RcloneStore } = await import("./rclone.ts");
  return stack.adopt(
    new RcloneStore(name.slice("rclone:".length), signal),
    (store) => void store[Symbol.asyncDispose](),
  );
}

/** Reads the marker's text, if there is one. Throws if the target has a format that this build does not know. */
export async function requireKnownFormat({ raw, name }: RepositoryAccess): Promise<string | null> {
  const bytes = await raw.read(MARKER_KEY);
  const text = bytes && new TextDecoder().decode(bytes);
  const marker = v.safeParse(MARKER, text);
  if (marker.success && marker.output.format < FORMAT) throw oldFormatError(name);
  const { success, output } = v.safeParse(NEWER_MARKER, text);
  if (!success) return text;
  throw new Error(
    `${name} has backups of format ${output.format}, which need pgraft ${output.since} or later: install that`,
  );
}

export async function readMarker(access: RepositoryAccess): Promise<v.InferOutput<typeof MARKER> | null> {
  const text = await requireKnownFormat(access);
  if (text === null) return null;
  const { success, output } = v.safeParse(MARKER, text);
  if (success) return output;
  throw new Error(`${MARKER_KEY} in ${access.name} is damaged: put a copy of it back`);
}

/** Leaves word in a target that the cluster goes on without one of its archives. */
export async function writeEndNotice({ raw }: RepositoryAccess, archive: string, next: string): Promise<void> {
  const where = next === "" ? "without backups" : `in ${next}`;
  const text = `The cluster left this archive at ${new Date().toISOString()}, and went on ${where}`;
  await raw.create(`${END_NOTICES_FOLDER}/${archive}`, new TextEncoder().encode(text));
}

/** That word has no proof, since it can only make a restore ask for a flag. */
export async function readEndNotice({ raw }: RepositoryAccess, archive: string): Promise<string | null> {
  const bytes = await raw.read(`${END_NOTICES_FOLDER}/${archive}`);
  return bytes && new TextDecoder().decode(bytes.subarray(0, MAX_END_NOTICE_BYTES)).replace(/[^ -~]/g, "?");
}

/** The error for a target that had a marker. */
export function missingMarkerError(name: string): Error {
  return new Error(
    `${name} no longer holds this cluster's archive. Mount it. If it is mounted, somebody has removed or forged ${MARKER_KEY}: put that back, or begin anew with pgraft ctl backup off and pgraft ctl backup setup`,
  );
}

/**
 * Opens a target; null if it has no marker. It changes nothing.
 */
export async function openRepository(
  access: RepositoryAccess,
  protection: () => Protection,
): Promise<BackupRepository | null> {
  const marker = await readMarker(access);
  return marker && repositoryWith(marker, access, protection);
}

/** Opens a target to read from it, which needs no marker. */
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
  const { name, retry, settings: { compress } } = access;
  const raw = retry ? withRetries(access.raw, retry) : access.raw;
  const { id, cluster } = marker;
  const envelopes = new Envelopes(protection);
  return {
    marker: id,
    cluster,
    store: withEncoding(raw, { compress, envelopes }),
    archive: (archive, onStored) =>
      access.workers.storeFor(storeOfArchive(withEncoding(raw, { compress, envelopes }, onStored), archive), {
        archive,
        protection,
        retry,
        onStored,
      }),
    async verify(archive, keys, signal): Promise<Map<string, ArchiveDamage>> {
      const damaged = new Map<string, ArchiveDamage>();
      const onProgress = retry?.onProgress ?? (() => {});
      const store = repositoryWith(marker, { ...access, retry: { signal, onProgress } }, protection).archive(archive);
      await forEachInParallel(keys, concurrencyOf(store), async (key) => {
        await runDataTask(store, { kind: "check_object", key }, signal).catch((error) =>
          damaged.set(key, damageOf(error))
        );
      });
      return damaged;
    },
    async confirm(): Promise<void> {
      if ((await readMarker({ ...access, raw }))?.id !== marker.id) throw missingMarkerError(name);
    },
    retrying: (retry) => repositoryWith(marker, { ...access, retry }, protection),
  };
}

/** The target breaks what pgraft relies on, so nothing may be stored there. */
export class UnsuitableRepository extends Error {
  override readonly name = "UnsuitableRepository";
}

/** Throws unless this node may write to a repository. Returns whether it has an atomic create-if-absent. */
export async function probeRepository({ raw, name }: RepositoryAccess): Promise<boolean> {
  const key = `probes/${crypto.randomUUID()}`;
  await raw.create(key, Uint8Array.of(1));
  await raw.create(key, Uint8Array.of(2));
  const kept = await raw.read(key);
  const isListed = (await raw.list("probes")).some((one) => key === `probes/${one}`);
  await raw.remove(key);
  if (kept?.length !== 1 || !isListed) {
    throw new UnsuitableRepository(
      `${name} does not return and list what was just stored there: correct it, or use another target`,
    );
  }
  // rclone checks, and then writes.
  return kept[0] === 1 && !name.startsWith("rclone:");
}

/** Gives a target to a cluster, unless it has a marker by now. A lost marker goes only where its archive is. */
export async function createRepositoryMarker(
  { name, raw }: RepositoryAccess,
  cluster: string,
  lost?: Pick<ArchiveIdentity, "id" | "marker">,
): Promise<void> {
  const store = lost && name.startsWith("/")
    ? createDirectoryStore(name, new AbortController().signal, () => [lost.id, ARCHIVES_FOLDER])
    : raw;
  await createJsonObject(store, MARKER_KEY, { format: FORMAT, id: lost?.marker ?? crypto.randomUUID(), cluster });
}
