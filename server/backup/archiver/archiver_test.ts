// A demoted primary uploads its remaining WAL one last time, and records up to which time the archive can be restored.
// Here it was the primary of epoch 1. Each later change of primary has a higher epoch, and a record of when the old
// primary was lost (`lostAtMs`) and when a successor was chosen (`grantedAtMs`, null if none was).

import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { FlushedWal, WalArchive } from "../../../pg/backup/archive/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import type { ServingInstance } from "../member.ts";
import { Archiver } from "./archiver.ts";
import { type ArchiverContext, UploadSession } from "./upload_session.ts";

/** The restorable time before the final upload. */
const ARCHIVED_MS = 2000;
const END_LSN = 4096;
const PRIMARY: ServingInstance = { role: "primary", epoch: 1, systemId: "7", segmentBytes: 1024 ** 2, history: [] };

/** The parts of a node that the archiver uses. Its WAL ends at `END_LSN`. */
function fakeContext(laterChanges: Partial<HistoryRecord>[]): ArchiverContext {
  const archive = { id: "a", epoch: 1, position: { lsn: 0, atMs: ARCHIVED_MS } };
  const member = {
    state: () => ({ archive }),
    ha: { state: () => ({ history: [{ epoch: 1, grantedAtMs: 1000 }, ...laterChanges] }) },
    local: { instance: { processes: { isOccupied: () => true } } },
    roleIn: () => "primary",
    walEnd: () => Promise.resolve(END_LSN),
  };
  return { member } as unknown as ArchiverContext;
}

/** Runs an `Archiver` whose uploads are only recorded, and returns the position and time of that by `flush()`. */
async function finalUploadAfter(laterChanges: Partial<HistoryRecord>[]): Promise<FlushedWal> {
  const uploads: FlushedWal[] = [];
  const { uploadDue, uploadUpTo } = UploadSession.prototype;
  Object.assign(UploadSession.prototype, {
    uploadDue: () => Promise.resolve(),
    uploadUpTo: (_archive: WalArchive, flushed: FlushedWal) => Promise.resolve(uploads.push(flushed)),
  });
  try {
    const archiver = new Archiver(fakeContext(laterChanges));
    await archiver.run(PRIMARY);
    await archiver.flush();
    return present(uploads[0], "the final upload");
  } finally {
    Object.assign(UploadSession.prototype, { uploadDue, uploadUpTo });
  }
}

Deno.test("the final upload includes all WAL", async () => {
  const upload = await finalUploadAfter([{ epoch: 2, lostAtMs: 3000, grantedAtMs: 4000 }]);

  assertEquals(upload.lsn, END_LSN);
});

// Until a successor is chosen, the old primary's WAL has every acknowledged commit.
Deno.test("the final upload is dated when the first successor was chosen", async () => {
  const upload = await finalUploadAfter([
    { epoch: 2, lostAtMs: 3000, grantedAtMs: null },
    { epoch: 3, lostAtMs: 3000, grantedAtMs: 4000 },
    { epoch: 4, lostAtMs: 5000, grantedAtMs: 6000 },
  ]);

  assertEquals(upload.atMs, 4000);
});

Deno.test("the final upload has the current time if no change of primary has begun", async () => {
  const startedMs = Date.now();

  const { atMs } = await finalUploadAfter([]);

  assert(startedMs <= atMs && atMs <= Date.now());
});

Deno.test("the final upload has the current time while no successor has been chosen", async () => {
  const startedMs = Date.now();

  const { atMs } = await finalUploadAfter([{ epoch: 2, lostAtMs: 3000, grantedAtMs: null }]);

  assert(startedMs <= atMs && atMs <= Date.now());
});

Deno.test("the final upload does not move the restorable time back", async () => {
  // The node that chose the successor has a clock that is behind.
  const upload = await finalUploadAfter([{ epoch: 2, grantedAtMs: ARCHIVED_MS - 1 }]);

  assertEquals(upload.atMs, ARCHIVED_MS);
});
