// Tests the move of an archive to a copy of its repository. Numbered claims in the repository show which cluster owns
// the archive (R50).

import { assertEquals } from "@std/assert";
import {
  addSampleBackup,
  addSampleWal,
  sampleArchive,
  sampleBackup,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { checkClaim } from "./claims.ts";
import { backupKeys, claimKey, listClaims } from "./layout.ts";
import { prepareMove } from "./move.ts";
import type { ObjectStore } from "./object_store.ts";

/** Backup 0 and the first three claims have expired. */
const ARCHIVE = sampleArchive({
  backups: [sampleBackup(1), sampleBackup(2)],
  claim: { number: 6, nonce: "ours" },
  expiredClaims: 3,
});

/** A copy of the repository with the backups of these days and these claims. */
async function copyWith(days: readonly number[], claims: readonly number[]): Promise<ObjectStore> {
  const copy = createMemoryStore();
  for (const day of days) await addSampleBackup(copy, ARCHIVE, sampleBackup(day));
  for (const number of claims) await copy.create(claimKey(number), new TextEncoder().encode("earlier"));
  await addSampleWal(copy, { timeline: 2, startLsn: 0, endLsn: 150, atMs: 1 });
  return copy;
}

Deno.test("a cluster holds its claim in an outdated copy, and a snapshot of the cluster does not (R50)", async () => {
  const copy = await copyWith([0, 1], [2]);
  assertEquals(await prepareMove(copy, ARCHIVE), { garbage: ["0"], expiredClaims: 1 });
  assertEquals(await checkClaim(copy, ARCHIVE.claim), "held");

  for (const number of [2, 3, 4, 5]) assertEquals(await checkClaim(copy, { number, nonce: "earlier" }), "lost");
});

Deno.test("a move does not take an archive from a cluster that has the same or a later claim (R50)", async () => {
  for (const claims of [[4, 5, 6], [20, 21]]) {
    const copy = await copyWith([1], claims);
    await prepareMove(copy, ARCHIVE);

    assertEquals([await checkClaim(copy, ARCHIVE.claim), await listClaims(copy)], ["lost", claims]);
  }
});

Deno.test("a copy that cannot restore the oldest retained backup is left untouched", async () => {
  const incomplete = await copyWith([0, 1], [2]);
  await incomplete.remove(backupKeys("1").part(0));

  for (const copy of [await copyWith([0], [2]), await copyWith([], [2]), incomplete]) {
    assertEquals([await prepareMove(copy, ARCHIVE), await listClaims(copy)], [null, [2]]);
  }
});
