/** The object that tells a member of its removal by a recovery, if no recovered member can (R48). */
import { decodeJson } from "../../base/mod.ts";
import { type Branch, createJsonObject, nullIfDamaged, type ObjectStore } from "../../pg/archive/mod.ts";
import type { Member } from "../../raft/mod.ts";

type Addressee = Pick<Member, "id" | "incarnation">;

interface RemovalNotice {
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

/** Whoever can write to the target must not be able to stop the cluster, so a notice without proof does not count. */
export async function readRemovalNotice(
  store: ObjectStore,
  member: Addressee,
  own?: Branch,
): Promise<RemovalNotice | null> {
  const notice = await readNotice(store, member);
  return notice && !isVoid(notice, own) ? notice : null;
}

/** Writes the notices of the branch `own`, replacing those of a branch that it has superseded. */
export async function writeRemovalNotices(
  store: ObjectStore,
  members: readonly Addressee[],
  own?: Branch,
): Promise<void> {
  await Promise.all(members.map(async (member) => {
    // A notice with a replaced key stays, because the lost site knows no later key.
    const existing = await readNotice(store, member);
    if (existing && isVoid(existing, own)) await store.remove(removalKeyOf(member));
    await createJsonObject(store, removalKeyOf(member), { branch: own?.id });
  }));
}
