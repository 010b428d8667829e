/** The object that tells a member of its removal by a recovery, if no recovered member can (R48). */
import { decodeJson, type Lsn } from "../../base/mod.ts";
import { type Branch, createJsonObject, nullIfDamaged, type ObjectStore } from "../../pg/archive/mod.ts";
import type { Member } from "../../raft/mod.ts";

type Addressee = Pick<Member, "id" | "incarnation">;

interface RemovalNotice {
  /** Null once the recovery is done. One that is given up must not remove a healthy site at a later cut. */
  readonly expiresAtMs: number | null;
  /** The branch that the recovery has begun. */
  readonly branch?: string;
}

/** It was a rehearsal's if an operator has since chosen another branch over its own (R50). */
function isVoid({ branch }: RemovalNotice, own: Branch | undefined): boolean {
  return branch !== undefined && branch in (own?.supersedes ?? {});
}

async function readNotice(store: ObjectStore, member: Addressee): Promise<RemovalNotice | null> {
  const bytes = await store.read(removalKeyOf(member)).catch(nullIfDamaged);
  return bytes && decodeJson<RemovalNotice>(bytes);
}

export function removalKeyOf({ id, incarnation }: Addressee): string {
  return `removed/${id}-${incarnation}`;
}

/** A fenced primary writes this object once it has stopped, and has archived all its WAL. */
export function closingKeyOf(endLsn: Lsn): string {
  return `removed/closed-at-${endLsn}`;
}

/** Whoever can write to the target must not be able to stop the cluster, so a notice without proof does not count. */
export async function readRemovalNotice(
  store: ObjectStore,
  member: Addressee,
  own?: Branch,
): Promise<RemovalNotice | null> {
  const notice = await readNotice(store, member);
  return notice && !isVoid(notice, own) && (notice.expiresAtMs ?? Infinity) > Date.now() ? notice : null;
}

/** Removes the notice of a recovery that is not done, or that a branch has superseded. */
export async function revokeFence(store: ObjectStore, member: Addressee, own?: Branch): Promise<void> {
  // One with a replaced key stays, because the lost site knows no later key.
  const notice = await readNotice(store, member);
  if (notice && (notice.expiresAtMs !== null || isVoid(notice, own))) await store.remove(removalKeyOf(member));
}

/** `own` is the writer's branch, which is still the former cluster's while it fences. */
export async function writeRemovalNotices(
  store: ObjectStore,
  members: readonly Addressee[],
  { expiresAtMs }: RemovalNotice,
  own?: Branch,
): Promise<void> {
  await Promise.all(members.map(async (member) => {
    await revokeFence(store, member, own);
    await createJsonObject(store, removalKeyOf(member), {
      expiresAtMs,
      ...own && expiresAtMs === null && { branch: own.id },
    });
  }));
}
