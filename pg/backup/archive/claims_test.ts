// Tests the ownership of an archive (rule R50 in docs/internals/rules.md). A cluster proves it with a chain of numbered
// "claims": it commits a number and a random nonce to its Raft log, and then writes them to the backup repository. A
// clone of the cluster loses the archive when it finds a claim that is not its own. Old claims expire, and are deleted.
//
// In each test, the last claim in the Raft log is `OUR_CLAIM`, number 2. A primary that has just started adds the next
// one. `requireForUpload()` and `requireForDeletion()` reject unless the cluster owns the archive.

import { assertEquals, assertRejects } from "@std/assert";
import { sampleArchive } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { checkClaim, CLAIM_INTERVAL_MS, NotOwner, Ownership, type OwnershipPorts } from "./claims.ts";
import { claimKey, IDENTITY_KEY, listClaims } from "./layout.ts";
import { ArchiveDamage } from "./object_store.ts";
import { applyArchiveCommand } from "./reducer.ts";
import type { ObjectStore } from "./object_store.ts";
import { type ArchiveState, NO_ARCHIVE } from "./types.ts";

const OUR_NONCE = "ours";
const EARLIER_NONCE = "earlier";
const FOREIGN_NONCE = "theirs";
/** Stands for a claim that is encrypted with a key that this cluster lacks. */
const UNREADABLE = "unreadable";

const OUR_CLAIM = { number: 2, nonce: OUR_NONCE };
const ARCHIVE = sampleArchive({ claim: OUR_CLAIM });

/** A repository with the given nonces, by claim number. */
async function storeWith(nonces: Record<number, string>): Promise<ObjectStore> {
  const store = createMemoryStore();
  for (const [number, nonce] of Object.entries(nonces)) {
    await store.create(claimKey(Number(number)), new TextEncoder().encode(nonce));
  }
  const read: ObjectStore["read"] = async (key) => {
    const bytes = await store.read(key);
    if (bytes && new TextDecoder().decode(bytes) === UNREADABLE) throw new ArchiveDamage("Unknown key");
    return bytes;
  };
  return { ...store, read };
}

interface Primary {
  readonly ownership: Ownership;
  state: ArchiveState;
}

/** `nonces` is what the repository contains, by claim number. */
const CLAIM_CHECKS = [
  { status: "held", when: "the repository has its nonce", nonces: { 2: OUR_NONCE } },
  { status: "unwritten", when: "only its predecessor exists", nonces: { 1: EARLIER_NONCE } },
  { status: "lost", when: "its number has another nonce", nonces: { 1: EARLIER_NONCE, 2: FOREIGN_NONCE } },
  { status: "lost", when: "it has a successor", nonces: { 2: OUR_NONCE, 3: FOREIGN_NONCE } },
  // Another cluster has continued the chain, and has deleted the claims before number 8.
  { status: "lost", when: "it has expired", nonces: { 8: FOREIGN_NONCE, 9: FOREIGN_NONCE } },
  { status: "lost", when: "it is unreadable", nonces: { 1: EARLIER_NONCE, 2: UNREADABLE } },
  { status: "lost", when: "it has an unreadable successor", nonces: { 2: OUR_NONCE, 3: UNREADABLE } },
] as const;

for (const { status, when, nonces } of CLAIM_CHECKS) {
  Deno.test(`a claim is ${status} if ${when}`, async () => {
    const store = await storeWith(nonces);

    assertEquals(await checkClaim(store, OUR_CLAIM), status);
  });
}

Deno.test("the first claim is unwritten in an empty repository", async () => {
  assertEquals(await checkClaim(createMemoryStore(), { number: 1, nonce: OUR_NONCE }), "unwritten");
});

Deno.test("an absent first claim is lost if the identity object, which is written after it, exists", async () => {
  const store = createMemoryStore();
  await store.create(IDENTITY_KEY, new Uint8Array(1));

  assertEquals(await checkClaim(store, { number: 1, nonce: OUR_NONCE }), "lost");
});

Deno.test("a primary writes an unwritten claim before it adds the next", async () => {
  const store = await storeWith({ 1: EARLIER_NONCE });

  await primaryOn(store).ownership.renewIfDue(ARCHIVE);

  assertEquals(await listClaims(store), [1, 2, 3]);
});

Deno.test("a primary adds a claim once per interval", async () => {
  const store = await storeWith({ 1: EARLIER_NONCE });
  let nowMs = 0;
  const { ownership } = primaryOn(store, { nowMs: () => nowMs });
  await ownership.renewIfDue(ARCHIVE);

  nowMs = CLAIM_INTERVAL_MS - 1;
  await ownership.renewIfDue(ARCHIVE);
  assertEquals(await listClaims(store), [1, 2, 3]);

  nowMs = CLAIM_INTERVAL_MS;
  await ownership.renewIfDue(ARCHIVE);
  assertEquals(await listClaims(store), [1, 2, 3, 4]);
});

Deno.test("a clone of the cluster loses the archive to the original that has renewed its claim", async () => {
  const store = await storeWith({ 1: EARLIER_NONCE });
  const original = primaryOn(store);
  const clone = primaryOn(store);

  await original.ownership.renewIfDue(ARCHIVE);

  await assertRejects(() => clone.ownership.requireForDeletion(ARCHIVE), NotOwner);
  assertEquals(clone.state.archive?.closedBy, "lost_claim");
  // This would throw if the clone's attempt had cost the original its claim.
  await original.ownership.requireForUpload(ARCHIVE);
});

Deno.test("a full repository permits deletions, and uploads again once it has space", async () => {
  const store = await storeWith({ 2: OUR_NONCE });
  let isFull = true;
  const { ownership } = primaryOn({
    ...store,
    create: (key, bytes) => isFull ? Promise.reject(new Error("No space")) : store.create(key, bytes),
  });

  await assertRejects(() => ownership.requireForUpload(ARCHIVE), Error, "No space");
  await ownership.requireForDeletion(ARCHIVE);
  isFull = false;
  const { claim } = await ownership.requireForUpload(ARCHIVE);

  // Claim 3 was committed while the repository was full.
  assertEquals(claim.number, 4);
});

Deno.test("an unmounted repository blocks changes without closing the archive", async () => {
  const primary = primaryOn(createMemoryStore(), { confirmRepository: () => Promise.reject(new Error("Mount it")) });

  await assertRejects(() => primary.ownership.requireForUpload(ARCHIVE), Error, "Mount it");
  await assertRejects(() => primary.ownership.requireForDeletion(ARCHIVE), Error, "Mount it");

  assertEquals(primary.state.archive, ARCHIVE);
});

Deno.test("a cluster loses the archive if its new claim is overwritten at once", async () => {
  const store = await storeWith({ 2: OUR_NONCE });
  const primary = primaryOn({ ...store, create: (key) => overwriteWithForeign(store, key) });

  await assertRejects(() => primary.ownership.requireForUpload(ARCHIVE), NotOwner);

  assertEquals(primary.state.archive?.closedBy, "lost_claim");
});

Deno.test("a cluster loses the archive if its claim is overwritten between two uploads", async () => {
  const store = await storeWith({ 2: OUR_NONCE });
  const primary = primaryOn(store);
  const { claim } = await primary.ownership.requireForUpload(ARCHIVE);
  await overwriteWithForeign(store, claimKey(claim.number));

  await assertRejects(() => primary.ownership.requireForUpload(ARCHIVE), NotOwner);

  assertEquals(primary.state.archive?.closedBy, "lost_claim");
});

/** A primary that applies its archive commands at once, without Raft. */
function primaryOn(store: ObjectStore, ports: Partial<OwnershipPorts> = {}): Primary {
  const primary: Primary = {
    state: { ...NO_ARCHIVE, archive: ARCHIVE },
    ownership: new Ownership({
      nowMs: () => 0,
      randomNonce: () => crypto.randomUUID(),
      archive: () => primary.state.archive,
      propose(command): Promise<void> {
        primary.state = applyArchiveCommand(primary.state, command, { index: 1, openEpoch: 2 }).state;
        return Promise.resolve();
      },
      openStore: () => Promise.resolve(store),
      confirmRepository: () => Promise.resolve(),
      ...ports,
    }),
  };
  return primary;
}

/** Replaces an object with another cluster's, as storage without conditional writes allows. */
async function overwriteWithForeign(store: ObjectStore, key: string): ReturnType<ObjectStore["create"]> {
  await store.remove(key);
  return await store.create(key, new TextEncoder().encode(FOREIGN_NONCE));
}
