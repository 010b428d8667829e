/**
 * Tests whether storage is suitable as a repository, by writing a small object and reading it back.
 *
 * @module
 */
import { PROBES_FOLDER } from "../storage/object_names.ts";
import type { RepositoryAccess } from "./repository.ts";

/** The storage lacks read-after-write consistency, so it must not be used at all. */
export class UnsuitableRepository extends Error {
  override readonly name = "UnsuitableRepository";
}

/** Throws unless this node can write, read, list and delete. */
export async function probeRepository({ raw, name }: RepositoryAccess): Promise<{ readonly hasAtomicCreate: boolean }> {
  const key = `${PROBES_FOLDER}/${crypto.randomUUID()}`;
  await raw.create(key, Uint8Array.of(1));
  await raw.create(key, Uint8Array.of(2));
  const stored = await raw.read(key);
  const isListed = (await raw.list(PROBES_FOLDER)).some((probe) => key === `${PROBES_FOLDER}/${probe}`);
  await raw.remove(key);
  if (stored?.length !== 1 || !isListed) {
    throw new UnsuitableRepository(
      `${name} does not provide read-after-write consistency for reads and listings. ` +
        "Fix the storage, or use another repository",
    );
  }

  const wasOverwritten = stored[0] !== 1;
  // rclone passes this test, but only because it checks before it writes.
  return { hasAtomicCreate: !wasOverwritten && !name.startsWith("rclone:") };
}
