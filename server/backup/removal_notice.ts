/** The object that tells a member of its removal by a recovery, if no recovered member can (R48). */
import { decodeJson } from "../../base/mod.ts";
import { createJsonObject, nullIfDamaged, type ObjectStore } from "../../pg/archive/mod.ts";
import type { Member } from "../../raft/mod.ts";

type Addressee = Pick<Member, "id" | "incarnation">;

interface RemovalNotice {
  /** Null once the recovery is done. One that is given up must not remove a healthy site at a later cut. */
  readonly expiresAtMs: number | null;
}

export function removalKeyOf({ id, incarnation }: Addressee): string {
  return `removed/${id}-${incarnation}`;
}

/** Whoever can write to the target must not be able to stop the cluster, so a notice without proof does not count. */
export async function readRemovalNotice(store: ObjectStore, member: Addressee): Promise<RemovalNotice | null> {
  const bytes = await store.read(removalKeyOf(member)).catch(nullIfDamaged);
  const notice = bytes && decodeJson<RemovalNotice>(bytes);
  return (notice?.expiresAtMs ?? Infinity) > Date.now() ? notice : null;
}

export async function writeRemovalNotices(
  store: ObjectStore,
  members: readonly Addressee[],
  notice: RemovalNotice,
): Promise<void> {
  await Promise.all(
    members.map(removalKeyOf).map(async (key) => {
      // One with a replaced key stays, because the lost site knows no later key.
      const former = await store.read(key).catch(nullIfDamaged);
      if (former && decodeJson<RemovalNotice>(former).expiresAtMs !== null) await store.remove(key);
      await createJsonObject(store, key, notice);
    }),
  );
}
