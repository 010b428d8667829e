/** The object that tells a member of its removal by a recovery, if no recovered member can (R48). */
import { decodeJson, type Lsn } from "../../base/mod.ts";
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

/** A fenced primary writes this object once it has stopped, and has archived all its WAL. */
export function closingKeyOf(endLsn: Lsn): string {
  return `removed/closed-at-${endLsn}`;
}

/** Whoever can write to the target must not be able to stop the cluster, so a notice without proof does not count. */
export async function readRemovalNotice(store: ObjectStore, member: Addressee): Promise<RemovalNotice | null> {
  const bytes = await store.read(removalKeyOf(member)).catch(nullIfDamaged);
  const notice = bytes && decodeJson<RemovalNotice>(bytes);
  return (notice?.expiresAtMs ?? Infinity) > Date.now() ? notice : null;
}

/** Removes the notice of a recovery that is not done. */
export async function revokeFence(store: ObjectStore, member: Addressee): Promise<void> {
  // One with a replaced key stays, because the lost site knows no later key.
  const bytes = await store.read(removalKeyOf(member)).catch(nullIfDamaged);
  if (bytes && decodeJson<RemovalNotice>(bytes).expiresAtMs !== null) await store.remove(removalKeyOf(member));
}

export async function writeRemovalNotices(
  store: ObjectStore,
  members: readonly Addressee[],
  notice: RemovalNotice,
): Promise<void> {
  await Promise.all(members.map(async (member) => {
    await revokeFence(store, member);
    await createJsonObject(store, removalKeyOf(member), notice);
  }));
}
