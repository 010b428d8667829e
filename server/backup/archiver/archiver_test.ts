// A demoted primary uploads its remaining WAL one last time. These tests check the time that it records as restorable.
import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { FlushedWal, WalArchive } from "../../../pg/backup/archive/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import type { ServingInstance } from "../member.ts";
import { Archiver } from "./archiver.ts";
import { type ArchiverContext, UploadSession } from "./upload_session.ts";

const ARCHIVED_MS = 2000;
const END_LSN = 4096;
const SERVING: ServingInstance = { role: "primary", epoch: 1, systemId: "7", segmentBytes: 1024 ** 2, history: [] };

/** Returns the position and time of epoch 1's final upload, given the changes of primary that followed it. */
async function finalUpload(...later: Partial<HistoryRecord>[]): Promise<FlushedWal> {
  const archive = { id: "a", epoch: 1, position: { lsn: 0, atMs: ARCHIVED_MS } };
  const member = {
    state: () => ({ archive }),
    ha: { state: () => ({ history: [{ epoch: 1, grantedAtMs: 1000 }, ...later] }) },
    local: { instance: { processes: { isOccupied: () => true } } },
    roleIn: () => "primary",
    walEnd: () => Promise.resolve(END_LSN),
  };
  const uploads: FlushedWal[] = [];
  const { uploadDue, uploadUpTo } = UploadSession.prototype;
  Object.assign(UploadSession.prototype, {
    uploadDue: () => Promise.resolve(),
    uploadUpTo: (_archive: WalArchive, flushed: FlushedWal) => Promise.resolve(uploads.push(flushed)),
  });
  try {
    const archiver = new Archiver({ member } as unknown as ArchiverContext);
    await archiver.run(SERVING);
    await archiver.flush();
    return present(uploads[0], "the final upload");
  } finally {
    Object.assign(UploadSession.prototype, { uploadDue, uploadUpTo });
  }
}

Deno.test("the final upload includes all WAL, and is dated when the first successor was chosen", async () => {
  const upload = await finalUpload(
    { epoch: 2, lostAtMs: 3000, grantedAtMs: null },
    { epoch: 3, lostAtMs: 3000, grantedAtMs: 4000 },
    { epoch: 4, lostAtMs: 5000, grantedAtMs: 6000 },
  );
  assertEquals(upload, { lsn: END_LSN, atMs: 4000 });
});

Deno.test("the final upload has the current time while there is no successor", async () => {
  const startedMs = Date.now();
  for (const { atMs } of [await finalUpload(), await finalUpload({ epoch: 2, lostAtMs: 3000, grantedAtMs: null })]) {
    assert(startedMs <= atMs && atMs <= Date.now());
  }
});

Deno.test("the final upload does not move the restorable time back", async () => {
  assertEquals((await finalUpload({ epoch: 2, grantedAtMs: ARCHIVED_MS - 1 })).atMs, ARCHIVED_MS);
});
