// The backlog is the WAL that a node keeps because it has not been archived yet.
//
// Its default limit is that of rule R41 in docs/internals/rules.md: retained WAL may take half of the usable disk
// space, which is the free space plus the WAL on the disk.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { NO_ARCHIVE } from "../../../pg/backup/archive/mod.ts";
import { rewindMarker, walSegmentName } from "../../../pg/instance/mod.ts";
import { sampleArchive } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { BackupMember, type ServingInstance } from "../member.ts";
import { WalBacklog } from "./backlog.ts";

const SEGMENT_BYTES = 4096;
/** What a WAL file counts as on the disk, so that changes of the real free space do not affect the result. */
const HUGE_BYTES = 2 ** 50;
const SYSTEM_ID = "7";
const TIMELINE = 2;
const STANDBY: ServingInstance = {
  role: "standby",
  epoch: 2,
  systemId: SYSTEM_ID,
  segmentBytes: SEGMENT_BYTES,
  history: [{ timeline: TIMELINE, beginLsn: 0 }],
};

function segmentName(number: number): string {
  return walSegmentName(TIMELINE, number, SEGMENT_BYTES);
}

/** The numbers of the segments in pg_wal, from 0. `current` is still being written. */
interface Segments {
  readonly archived: readonly number[];
  readonly unarchived: readonly number[];
  readonly current: number;
}

Deno.test("the backlog is limited to half of the space that WAL uses or could use", async () => {
  await using stack = new AsyncDisposableStack();

  const { backlog } = await createBacklog(stack, { archived: [0], unarchived: [1, 2], current: 3 });

  assertEquals(Math.round(backlog.limitBytes / HUGE_BYTES), 2, "half of the four WAL files");
  assert(backlog.limitBytes > 2 * HUGE_BYTES, "the free space counts too");
});

Deno.test("the backlog is limited to max_backlog if that is set", async () => {
  await using stack = new AsyncDisposableStack();
  const flags = ["--backup-max-backlog=64MB"];

  const { backlog } = await createBacklog(stack, { archived: [0], unarchived: [1, 2], current: 3 }, flags);

  assertEquals(backlog.limitBytes, 64 * 1024 ** 2);
});

Deno.test("saveBeforeClone() saves the complete segments that are not archived", async () => {
  await using stack = new AsyncDisposableStack();
  const { backlog, listSaved } = await createBacklog(stack, { archived: [0], unarchived: [1, 2], current: 3 });

  await backlog.saveBeforeClone();

  assertEquals(await listSaved(), [`${SYSTEM_ID}-${segmentName(1)}`, `${SYSTEM_ID}-${segmentName(2)}`]);
});

Deno.test("saveBeforeClone() saves nothing if pg_rewind may have changed the segments", async () => {
  await using stack = new AsyncDisposableStack();
  const { backlog, dataDir, listSaved } = await createBacklog(stack, { archived: [0], unarchived: [1, 2], current: 3 });
  // This file exists while pg_rewind runs, and remains if it was interrupted.
  await Deno.writeTextFile(rewindMarker(dataDir), "");

  await backlog.saveBeforeClone();

  assertEquals(await listSaved(), []);
});

/**
 * The backlog of a standby with these WAL segments. Archiving has just begun on the first one that is not archived.
 * `listSaved()` lists the files that were copied out of the data directory.
 */
async function createBacklog(
  stack: AsyncDisposableStack,
  { archived, unarchived, current }: Segments,
  flags: string[] = [],
): Promise<{ backlog: WalBacklog; dataDir: string; listSaved: () => Promise<string[]> }> {
  const root = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const dataDir = join(root, "data");
  const { local, sql } = await idleNode([`--postgresql-data-dir=${dataDir}`, ...flags]);
  Object.assign(local, { clock: manualClock() });
  Object.assign(local.config.node, { dataDir: root });

  const data = {
    path: dataDir,
    file: (name: string) => join(dataDir, name),
    control: () => Promise.resolve({ segmentBytes: HUGE_BYTES }),
  };
  const member = Object.assign(new BackupMember(sql.context.ha, { instance: { data } } as LocalPostgres), {
    state: () => ({
      ...NO_ARCHIVE,
      archive: sampleArchive({
        position: { timeline: TIMELINE, folder: "", lsn: archived.length * SEGMENT_BYTES + 8, atMs: 1 },
      }),
    }),
    walEnd: () => Promise.resolve(current * SEGMENT_BYTES + 8),
    query: () => Promise.resolve([]),
  });

  await Deno.mkdir(member.walPath(), { recursive: true });
  for (const name of [...archived, ...unarchived, current].map(segmentName)) {
    await Deno.writeFile(member.walPath(name), new Uint8Array(SEGMENT_BYTES));
  }

  const backlog = new WalBacklog(member);
  await backlog.reconcile(STANDBY);
  return { backlog, dataDir, listSaved: async () => (await listNames(join(root, BACKLOG_DIRECTORY))).sort() };
}
