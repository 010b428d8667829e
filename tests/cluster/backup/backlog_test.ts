import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { BACKLOG_DIRECTORY } from "../../../server/platform/state/data_directory.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { createTestRepository, finishSegments, onPrimary, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";

const SEGMENTS = 8;

Deno.test("unarchived WAL survives the loss of its copies on another disk", async () => {
  await using repository = await createTestRepository();
  await using stack = new AsyncDisposableStack();
  // A backlog on another file system holds copies of the segments, not hard links.
  const otherDisk = await Deno.makeTempDir({ dir: repository.root.startsWith("/dev/shm") ? "/var/tmp" : "/dev/shm" });
  stack.defer(() => Deno.remove(otherDisk, { recursive: true }));
  await chownToNodeUser(otherDisk);
  const flags = { ...repository.flags, "backup-test-interval": "0" };

  await withPgCluster({ size: 1, flags, parameters: { wal_keep_size: "0" } }, async (cluster) => {
    await untilRestorable(cluster);
    await Deno.symlink(otherDisk, join(cluster.node(1).agent.directory, BACKLOG_DIRECTORY));

    // The backup has just switched segments, and switching an empty one does nothing.
    await onPrimary(cluster, "create table written ()");
    await repository.setBlocked(true);
    // The slot moves one round after a segment is saved.
    for (const count of [SEGMENTS / 2, SEGMENTS]) {
      await finishSegments(cluster, SEGMENTS / 2);
      await until(async () => (await listNames(otherDisk)).length >= count || null, { what: "the backlog is saved" });
    }
    await onPrimary(cluster, "checkpoint");

    await Deno.remove(join(otherDisk, present((await listNames(otherDisk)).sort()[0], "a segment")));
    await repository.setBlocked(false);

    assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
  });
});
