// Tests the move of an archive to a copy of its backup repository, which may be outdated.
//
// A cluster proves that it owns the archive by writing a chain of numbered "claims" to the repository (rule R50 in
// docs/internals/rules.md). It holds the archive while the last one is its own. A sample backup has its day as its ID.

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

/** The cluster is at claim 6, and retains backups 1 and 2. It has deleted backup 0 and the claims 1 to 3. */
const ARCHIVE = sampleArchive({
  backups: [sampleBackup(1), sampleBackup(2)],
  claim: { number: 6, nonce: "ours" },
  expiredClaims: 3,
});

/** A copy of the repository with the backups of these days, enough WAL for backup 1, and claims of these numbers. */
async function copyWith({ backups, claims }: { backups: number[]; claims: number[] }): Promise<ObjectStore> {
  const copy = createMemoryStore();
  for (const day of backups) await addSampleBackup(copy, ARCHIVE, sampleBackup(day));
  for (const number of claims) await copy.create(claimKey(number), new TextEncoder().encode("earlier"));
  await addSampleWal(copy, { timeline: 2, startLsn: 0, endLsn: 150, atMs: 1 });
  return copy;
}

Deno.test("prepareMove() returns the expired backups and claims that the copy still has", async () => {
  const copy = await copyWith({ backups: [0, 1], claims: [2] });

  const leftovers = await prepareMove(copy, ARCHIVE);

  // Backup 0 is still to be deleted there. The copy begins with claim 2, so only claims up to 1 count as deleted.
  assertEquals(leftovers, { garbage: ["0"], expiredClaims: 1 });
});

Deno.test("prepareMove() makes the cluster hold the archive in an outdated copy", async () => {
  const copy = await copyWith({ backups: [0, 1], claims: [2] });

  await prepareMove(copy, ARCHIVE);

  assertEquals(await checkClaim(copy, ARCHIVE.claim), "held");
});

Deno.test("after prepareMove(), no earlier snapshot of the cluster holds the archive", async () => {
  const copy = await copyWith({ backups: [0, 1], claims: [2] });

  await prepareMove(copy, ARCHIVE);

  // A disk snapshot of the cluster is at one of the claims from the copy's last to the one before the current.
  for (const number of [2, 3, 4, 5]) assertEquals(await checkClaim(copy, { number, nonce: "earlier" }), "lost");
});

Deno.test("prepareMove() does not take the archive from a cluster with the same or a later claim", async () => {
  // The claims of the copy have another nonce than the cluster's claim 6.
  for (const claims of [[4, 5, 6], [20, 21]]) {
    const copy = await copyWith({ backups: [1], claims });

    await prepareMove(copy, ARCHIVE);

    assertEquals(await checkClaim(copy, ARCHIVE.claim), "lost");
    assertEquals(await listClaims(copy), claims);
  }
});

Deno.test("prepareMove() rejects a copy without the oldest retained backup, and writes no claim", async () => {
  // The oldest retained backup is number 1.
  for (const backups of [[0], []]) {
    const copy = await copyWith({ backups, claims: [2] });

    assertEquals(await prepareMove(copy, ARCHIVE), null);
    assertEquals(await listClaims(copy), [2]);
  }
});

Deno.test("prepareMove() rejects a copy whose oldest retained backup lacks a part, and writes no claim", async () => {
  const copy = await copyWith({ backups: [0, 1], claims: [2] });
  await copy.remove(backupKeys("1").part(0));

  assertEquals(await prepareMove(copy, ARCHIVE), null);
  assertEquals(await listClaims(copy), [2]);
});
