// The backlog is the WAL that a node keeps because it has not been archived yet.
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
const STANDBY: ServingInstance = {
  role: "standby",
  epoch: 2,
  systemId: "7",
  segmentBytes: SEGMENT_BYTES,
  history: [{ timeline: 2, beginLsn: 0 }],
};

/** The backlog of a standby with four segments, of which the first is archived. */
async function createBacklog(
  stack: AsyncDisposableStack,
  flags: string[] = [],
): Promise<{ backlog: WalBacklog; root: string; dataDir: string; names: string[] }> {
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
      archive: sampleArchive({ position: { timeline: 2, folder: "", lsn: SEGMENT_BYTES + 8, atMs: 1 } }),
    }),
    walEnd: () => Promise.resolve(3 * SEGMENT_BYTES + 8),
    query: () => Promise.resolve([]),
  });

  const names = [0, 1, 2, 3].map((segment) => walSegmentName(2, segment, SEGMENT_BYTES));
  await Deno.mkdir(member.walPath(), { recursive: true });
  for (const name of names) await Deno.writeFile(member.walPath(name), new Uint8Array(SEGMENT_BYTES));

  const backlog = new WalBacklog(member);
  await backlog.reconcile(STANDBY);
  return { backlog, root, dataDir, names };
}

Deno.test("the backlog is limited to half of the available space, unless max_backlog is set (R41)", async () => {
  await using stack = new AsyncDisposableStack();
  const { backlog } = await createBacklog(stack);
  assertEquals(Math.round(backlog.limitBytes / HUGE_BYTES), 2, "half of the four WAL files");
  assert(backlog.limitBytes > 2 * HUGE_BYTES, "the free space counts too");

  const configured = await createBacklog(stack, ["--backup-max-backlog=64MB"]);
  assertEquals(configured.backlog.limitBytes, 64 * 1024 ** 2);
});

Deno.test("saveBeforeClone() saves unarchived segments, unless pg_rewind may have changed them", async () => {
  for (const isRewinding of [false, true]) {
    await using stack = new AsyncDisposableStack();
    const { backlog, root, dataDir, names } = await createBacklog(stack);
    if (isRewinding) await Deno.writeTextFile(rewindMarker(dataDir), "");

    await backlog.saveBeforeClone();

    const saved = await listNames(join(root, BACKLOG_DIRECTORY));
    // The first segment is archived, and the last is incomplete. Saved files are prefixed with the system ID.
    const unarchived = names.slice(1, 3).map((name) => `7-${name}`);
    assertEquals(saved.sort(), isRewinding ? [] : unarchived);
  }
});
