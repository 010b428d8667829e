import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  hasReplayedAll,
  LIMIT_MS,
  readRows,
  untilInstance,
  withKit,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import type { ShutdownCheckpoint } from "../../pg/instance/host/control_file.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

Deno.test("a standby is adopted only if its WAL ends with the primary's shutdown checkpoint", () =>
  withKit(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const { instance, dataDir } = standby;
    const refuses = (end: ShutdownCheckpoint, why: string): Promise<unknown> =>
      assertRejects(() => instance.bootstrap.adoptStandby(end, { isDryRun: false }), InstanceError, why);

    await primary.instance.query("checkpoint");
    await writeRow(primary, 1);
    await untilInstance("b has replayed", () => hasReplayedAll(standby, primary));
    await instance.stop("fast");
    const earlier = await instance.data.inspect();
    assert(earlier.kind === "present");
    await refuses(earlier, "replayed WAL after");

    await instance.start();
    await writeRow(primary, 2);
    await untilInstance("b has replayed", () => hasReplayedAll(standby, primary));
    await primary.instance.stop("fast");
    const end = await primary.instance.data.inspect();
    assert(end.kind === "present");
    // A standby that lost its connection on a busy machine gets the last record from here.
    await primary.instance.start();
    await untilInstance(
      "b has the checkpoint",
      async () => ((await instance.status.observe({ timeoutMs: LIMIT_MS })).replayLsn ?? 0) > end.checkpointLsn,
    );
    await refuses(end, "in use by process");
    await instance.stop("fast");
    await refuses({ ...end, systemId: "1" }, "system identifier differs");
    await refuses({ ...end, timeline: end.timeline + 1 }, "timeline");
    await refuses({ ...end, checkpointLsn: end.checkpointLsn + 8 }, "last checkpoint is at");
    const stray = join(dataDir, "pg_wal/00000009.history");
    await Deno.writeTextFile(stray, "1\t0/1000000\tpromoted\n");
    await refuses(end, "latest known timeline 9");
    await Deno.remove(stray);

    await instance.bootstrap.adoptStandby(end, { isDryRun: false });
    await instance.start();
    assertEquals(await readRows(standby), [1, 2]);
    await instance.promote({ timeoutMs: LIMIT_MS });
    await instance.stop("fast");
    await refuses(end, "not a standby");
  }));
