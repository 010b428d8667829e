import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  hasReplayedAll,
  LIMIT_MS,
  readRows,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import type { ShutdownCheckpoint } from "../../pg/instance/host/control_file.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

Deno.test("adoptStandby() accepts a standby only if its WAL ends with the primary's shutdown checkpoint", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const { instance, dataDir } = standby;
    const assertRefused = (shutdownCheckpoint: ShutdownCheckpoint, reason: string): Promise<unknown> =>
      assertRejects(
        () => instance.bootstrap.adoptStandby(shutdownCheckpoint, { isDryRun: false }),
        InstanceError,
        reason,
      );

    // The standby has replayed WAL beyond the given checkpoint.
    await primary.instance.query("checkpoint");
    await writeRow(primary, 1);
    await waitUntil("b has replayed", () => hasReplayedAll(standby, primary));
    await instance.stop("fast");
    const standbyCheckpoint = await instance.data.inspect();
    assert(standbyCheckpoint.kind === "present");
    await assertRefused(standbyCheckpoint, "replayed WAL after");

    // Get the primary's real shutdown checkpoint to the standby.
    await instance.start();
    await writeRow(primary, 2);
    await waitUntil("b has replayed", () => hasReplayedAll(standby, primary));
    await primary.instance.stop("fast");
    const shutdownCheckpoint = await primary.instance.data.inspect();
    assert(shutdownCheckpoint.kind === "present");
    // A standby that lost its connection on a busy machine gets the last record from here.
    await primary.instance.start();
    await waitUntil(
      "b has the checkpoint",
      async () =>
        ((await instance.status.observe({ timeoutMs: LIMIT_MS })).replayLsn ?? 0) > shutdownCheckpoint.checkpointLsn,
    );

    // The standby must be stopped, and each part of the checkpoint must match.
    await assertRefused(shutdownCheckpoint, "in use by process");
    await instance.stop("fast");
    await assertRefused({ ...shutdownCheckpoint, systemId: "1" }, "system identifier differs");
    await assertRefused({ ...shutdownCheckpoint, timeline: shutdownCheckpoint.timeline + 1 }, "timeline");
    await assertRefused(
      { ...shutdownCheckpoint, checkpointLsn: shutdownCheckpoint.checkpointLsn + 8 },
      "last checkpoint is at",
    );

    // A history file shows that the standby knows of a later timeline.
    const strayHistory = join(dataDir, "pg_wal/00000009.history");
    await Deno.writeTextFile(strayHistory, "1\t0/1000000\tpromoted\n");
    await assertRefused(shutdownCheckpoint, "latest known timeline 9");
    await Deno.remove(strayHistory);

    // With the right checkpoint, the standby is adopted and keeps its rows.
    await instance.bootstrap.adoptStandby(shutdownCheckpoint, { isDryRun: false });
    await instance.start();
    assertEquals(await readRows(standby), [1, 2]);

    // Once promoted, it is refused.
    await instance.promote({ timeoutMs: LIMIT_MS });
    await instance.stop("fast");
    await assertRefused(shutdownCheckpoint, "not a standby");
  }));
