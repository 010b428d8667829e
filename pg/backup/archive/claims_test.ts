// Tests the ownership of an archive. A cluster proves it with numbered claims: objects with a random nonce in the
// repository. A clone of the cluster loses the archive when it finds a claim that is not its own.

import { assertEquals, assertRejects } from "@std/assert";
import { sampleArchive } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { checkClaim, CLAIM_INTERVAL_MS, NotOwner, Ownership, type OwnershipPorts } from "./claims.ts";
import { claimKey, IDENTITY_KEY } from "./layout.ts";
import { ArchiveDamage } from "./object_store.ts";
import { applyArchiveCommand } from "./reducer.ts";
import type { ObjectStore } from "./object_store.ts";
import { type ArchiveState, NO_ARCHIVE } from "./types.ts";

/** Its last claim is number 2, with the nonce `n`. */
const ARCHIVE = sampleArchive();
const FOREIGN_KEY = "encrypted with a foreign key";

/** A repository with the given nonces, by claim number. */
async function storeWith(nonces: Record<number, string>): Promise<ObjectStore> {
  const store = createMemoryStore();
  for (const [number, nonce] of Object.entries(nonces)) {
    await store.create(claimKey(Number(number)), new TextEncoder().encode(nonce));
  }
  const read: ObjectStore["read"] = async (key) => {
    const bytes = await store.read(key);
    if (bytes && new TextDecoder().decode(bytes) === FOREIGN_KEY) throw new ArchiveDamage("Unknown key");
    return bytes;
  };
  return { ...store, read };
}

interface Primary {
  readonly ownership: Ownership;
  state: ArchiveState;
}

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

Deno.test("checkClaim() distinguishes held, unwritten and lost claims (R50)", async () => {
  const cases: [string, Record<number, string>, string][] = [
    ["own nonce", { 2: "n" }, "held"],
    ["only committed", { 1: "a" }, "unwritten"],
    ["foreign nonce", { 1: "a", 2: "x" }, "lost"],
    ["foreign successor", { 2: "n", 3: "x" }, "lost"],
    ["expired chain", { 8: "x", 9: "x" }, "lost"],
    ["foreign key", { 1: "a", 2: FOREIGN_KEY }, "lost"],
    ["successor with a foreign key", { 2: "n", 3: FOREIGN_KEY }, "lost"],
  ];

  for (const [name, nonces, expected] of cases) {
    assertEquals(await checkClaim(await storeWith(nonces), ARCHIVE.claim), expected, name);
  }
});

Deno.test("an absent first claim has expired if the archive has an identity (R50)", async () => {
  const [store, first] = [createMemoryStore(), { number: 1, nonce: "a" }];
  assertEquals(await checkClaim(store, first), "unwritten");

  await store.create(IDENTITY_KEY, new Uint8Array(1));
  assertEquals(await checkClaim(store, first), "lost");
});

Deno.test("a primary completes and renews its claim, after which a clone of the cluster may not delete (R50)", async () => {
  const store = await storeWith({ 1: "a" });
  let nowMs = 0;
  const [original, clone] = [primaryOn(store, { nowMs: () => nowMs }), primaryOn(store)];

  for (const [atMs, claims] of [[0, 3], [CLAIM_INTERVAL_MS - 1, 3], [CLAIM_INTERVAL_MS, 4]] as const) {
    nowMs = atMs;
    await original.ownership.renewIfDue(ARCHIVE);

    assertEquals((await store.list("claims")).length, claims);
  }

  await assertRejects(() => clone.ownership.requireForDeletion(ARCHIVE), NotOwner);
  assertEquals(clone.state.archive?.closedBy, "lost_claim");

  await original.ownership.requireForUpload(ARCHIVE);
});

Deno.test("a claim that cannot be written is not lost, and still permits deletion (R50)", async () => {
  const store = await storeWith({ 2: "n" });
  const full = { ...store };
  full.create = () => Promise.reject(new Error("No space"));
  const { ownership } = primaryOn(full);

  await assertRejects(() => ownership.requireForUpload(ARCHIVE), Error, "No space");

  await ownership.requireForDeletion(ARCHIVE);
  full.create = store.create;

  assertEquals((await ownership.requireForUpload(ARCHIVE)).claim.number, 4);
});

Deno.test("an unmounted repository permits no change, and does not close the archive (R50)", async () => {
  const primary = primaryOn(createMemoryStore(), { confirmRepository: () => Promise.reject(new Error("Mount it")) });
  await assertRejects(() => primary.ownership.requireForUpload(ARCHIVE), Error, "Mount it");
  await assertRejects(() => primary.ownership.requireForDeletion(ARCHIVE), Error, "Mount it");
  assertEquals(primary.state.archive, ARCHIVE);
});

Deno.test("on storage that overwrites, the cluster whose claim was replaced loses the archive (R50)", async () => {
  for (const isImmediate of [true, false]) {
    const store = await storeWith({ 2: "n" });
    const overwrite = (key: string) => store.remove(key).then(() => store.create(key, Uint8Array.of(1)));
    const primary = primaryOn(isImmediate ? { ...store, create: overwrite } : store);
    if (!isImmediate) {
      await primary.ownership.requireForUpload(ARCHIVE);
      await overwrite(claimKey(3));
    }

    await assertRejects(() => primary.ownership.requireForUpload(ARCHIVE), NotOwner);
    assertEquals(primary.state.archive?.closedBy, "lost_claim");
  }
});
