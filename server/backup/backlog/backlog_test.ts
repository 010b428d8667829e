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

const SEGMENT = 4096;
/** What a WAL file counts as on the disk, so that changes of the real free space do not affect the result. */
const HUGE_BYTES = 2 ** 50;
const COPY: ServingInstance = {
  role: "standby",
  epoch: 2,
  systemId: "7",
  segmentBytes: SEGMENT,
  history: [{ timeline: 2, beginLsn: 0 }],
};

/** The backlog of a standby with four segments, of which the first is archived. */
async function keptBacklog(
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
      archive: sampleArchive({ position: { timeline: 2, folder: "", lsn: SEGMENT + 8, atMs: 1 } }),
    }),
    walEnd: () => Promise.resolve(3 * SEGMENT + 8),
    query: () => Promise.resolve([]),
  });
  const names = [0, 1, 2, 3].map((segment) => walSegmentName(2, segment, SEGMENT));
  await Deno.mkdir(member.walPath(), { recursive: true });
  for (const name of names) await Deno.writeFile(member.walPath(name), new Uint8Array(SEGMENT));
  const backlog = new WalBacklog(member);
  await backlog.reconcile(COPY);
  return { backlog, root, dataDir, names };
}

Deno.test("the backlog is limited to half of the available space, unless max_backlog is set (R41)", async () => {
  await using stack = new AsyncDisposableStack();
  const { backlog } = await keptBacklog(stack);
  assertEquals(Math.round(backlog.limitBytes / HUGE_BYTES), 2, "half of the four WAL files");
  assert(backlog.limitBytes > 2 * HUGE_BYTES, "the free space counts too");
  assertEquals((await keptBacklog(stack, ["--backup-max-backlog=64MB"])).backlog.limitBytes, 64 * 1024 ** 2);
});

Deno.test("a clone first saves the segments that wait, unless a rewind may have changed them", async () => {
  for (const isRewinding of [false, true]) {
    await using stack = new AsyncDisposableStack();
    const { backlog, root, dataDir, names } = await keptBacklog(stack);
    if (isRewinding) await Deno.writeTextFile(rewindMarker(dataDir), "");
    await backlog.saveBeforeClone();
    const saved = await listNames(join(root, BACKLOG_DIRECTORY));
    assertEquals(saved.sort(), isRewinding ? [] : names.slice(1, 3).map((name) => `7-${name}`));
  }
});
