/**
 * While the backup repository is unreachable, a node saves unarchived WAL segments in a directory, its backlog. On the
 * same file system these are hard links, and on another they are copies, which can be lost on their own.
 * `untilRestorable()` waits until the repository has every commit, and returns the status of the backups.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { BACKLOG_DIRECTORY } from "../../../server/platform/state/data_directory.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { createTestRepository, finishSegments, onPrimary, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { NO_SCHEDULED_VERIFY } from "./support.ts";

/** An arbitrary small number. */
const SEGMENTS_PER_BATCH = 4;

/** Creates a directory for the nodes on another file system than `path`, until `stack` is disposed. */
async function createOtherDisk(stack: AsyncDisposableStack, path: string): Promise<string> {
  const directory = await Deno.makeTempDir({ dir: path.startsWith("/dev/shm") ? "/var/tmp" : "/dev/shm" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  await chownToNodeUser(directory);
  return directory;
}

/**
 * Fills the backlog, and lets PostgreSQL recycle what pgraft's replication slot no longer keeps. That takes two
 * batches, because the slot would move past a segment only in the round after it was saved.
 */
async function fillBacklog(cluster: PgCluster, backlog: string): Promise<void> {
  for (const total of [SEGMENTS_PER_BATCH, 2 * SEGMENTS_PER_BATCH]) {
    await finishSegments(cluster, SEGMENTS_PER_BATCH);
    await until(async () => (await listNames(backlog)).length >= total || null, { what: "the backlog is saved" });
  }
  await onPrimary(cluster, "checkpoint");
}

async function removeOldestSegment(backlog: string): Promise<void> {
  const [oldest] = (await listNames(backlog)).sort();
  await Deno.remove(join(backlog, present(oldest, "a segment")));
}

Deno.test("unarchived WAL survives the loss of its copy on another disk", async () => {
  await using repository = await createTestRepository();
  await using stack = new AsyncDisposableStack();
  const backlog = await createOtherDisk(stack, repository.root);
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY };

  await withPgCluster({ size: 1, flags, parameters: { wal_keep_size: "0" } }, async (cluster) => {
    await untilRestorable(cluster);
    await Deno.symlink(backlog, join(cluster.node(1).agent.directory, BACKLOG_DIRECTORY));
    // The first backup has just switched segments, and switching an empty one does nothing.
    await onPrimary(cluster, "create table written ()");
    await repository.setBlocked(true);
    await fillBacklog(cluster, backlog);

    await removeOldestSegment(backlog);
    await repository.setBlocked(false);

    const { archive } = await untilRestorable(cluster);
    // A gap is a range of WAL that the archive lacks. The replication slot has kept the segment in pg_wal.
    assertEquals(archive?.gaps, []);
  });
});
