/**
 * `adoptStandby()` takes over a stopped standby that pgraft has not created. To be sure that it lacks nothing, it
 * requires that the standby's WAL ends with the given shutdown checkpoint of its primary.
 *
 * `kit.primary()` and `kit.standby()` start real servers. `createAdoptableStandby()` returns a stopped standby that
 * meets that requirement, and has the rows 1 and 2. Most tests then change one thing about it, or about the checkpoint.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import {
  hasReplayedAll,
  type InstanceKit,
  LIMIT_MS,
  readRows,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import type { ShutdownCheckpoint } from "../../pg/instance/host/control_file.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";

interface Adoption {
  readonly standby: TestInstance;
  /** The primary's shutdown checkpoint. */
  readonly checkpoint: ShutdownCheckpoint;
}

function adopt(standby: TestInstance, checkpoint: ShutdownCheckpoint): Promise<void> {
  return standby.instance.bootstrap.adoptStandby(checkpoint, { isDryRun: false });
}

Deno.test("adoptStandby() keeps the rows of a standby whose WAL ends with the checkpoint", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);

    await adopt(standby, checkpoint);

    await standby.instance.start();
    assertEquals(await readRows(standby), [1, 2]);
  }));

Deno.test("adoptStandby() refuses a standby that has replayed WAL after the checkpoint", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await primary.instance.query("checkpoint");
    await writeRow(primary, 1);
    await waitUntil("the standby has replayed the row", () => hasReplayedAll(standby, primary));
    // A standby writes no checkpoint of its own when it stops, so its last one is still from before the row.
    const checkpointBeforeRow = await stopAndReadCheckpoint(standby);

    await assertRejects(() => adopt(standby, checkpointBeforeRow), InstanceError, "replayed WAL after");
  }));

Deno.test("adoptStandby() refuses a running standby", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await startCaughtUpStandby(kit);

    await assertRejects(() => adopt(standby, checkpoint), InstanceError, "in use by process");
  }));

Deno.test("adoptStandby() refuses a checkpoint of another cluster", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);
    const ofAnotherCluster = { ...checkpoint, systemId: "1" };

    await assertRejects(() => adopt(standby, ofAnotherCluster), InstanceError, "system identifier differs");
  }));

Deno.test("adoptStandby() refuses a checkpoint on another timeline", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);
    const onNextTimeline = { ...checkpoint, timeline: checkpoint.timeline + 1 };

    await assertRejects(() => adopt(standby, onNextTimeline), InstanceError, "timeline");
  }));

Deno.test("adoptStandby() refuses a checkpoint at another LSN", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);
    // WAL records are aligned to 8 bytes, so this is the smallest possible difference.
    const slightlyLater = { ...checkpoint, checkpointLsn: checkpoint.checkpointLsn + 8 };

    await assertRejects(() => adopt(standby, slightlyLater), InstanceError, "last checkpoint is at");
  }));

Deno.test("adoptStandby() refuses a standby that has the history file of a later timeline", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);
    // The file's name makes it the history of timeline 9, while the standby is on timeline 2.
    await Deno.writeTextFile(join(standby.dataDir, "pg_wal/00000009.history"), "1\t0/1000000\tpromoted\n");

    await assertRejects(() => adopt(standby, checkpoint), InstanceError, "latest known timeline 9");
  }));

Deno.test("adoptStandby() refuses an adopted standby that has since been promoted", () =>
  withInstances(async (kit) => {
    const { standby, checkpoint } = await createAdoptableStandby(kit);
    await adopt(standby, checkpoint);
    await standby.instance.start();
    await standby.instance.promote({ timeoutMs: LIMIT_MS });
    await standby.instance.stop("fast");

    await assertRejects(() => adopt(standby, checkpoint), InstanceError, "not a standby");
  }));

/** Stops a server cleanly, and returns the last checkpoint in its pg_control. */
async function stopAndReadCheckpoint({ instance }: TestInstance): Promise<ShutdownCheckpoint> {
  await instance.stop("fast");
  const state = await instance.data.inspect();
  assert(state.kind === "present");
  return state;
}

/** Starts a standby that has replayed the rows 1 and 2, and then its primary's shutdown checkpoint. */
async function startCaughtUpStandby(kit: InstanceKit): Promise<Adoption> {
  const primary = await kit.primary("a");
  const standby = await kit.standby("b", primary);
  await writeRow(primary, 1);
  await writeRow(primary, 2);
  await waitUntil("the standby has replayed the rows", () => hasReplayedAll(standby, primary));

  const checkpoint = await stopAndReadCheckpoint(primary);
  // A standby that lost its connection on a busy machine gets the checkpoint now. The restarted server writes no WAL.
  await primary.instance.start();
  await waitUntil("the standby has replayed the checkpoint", async () => {
    const { replayLsn } = await standby.instance.status.observe({ timeoutMs: LIMIT_MS });
    return (replayLsn ?? 0) > checkpoint.checkpointLsn;
  });
  return { standby, checkpoint };
}

/** Like {@linkcode startCaughtUpStandby}, but stops the standby, so that it is fit for adoption. */
async function createAdoptableStandby(kit: InstanceKit): Promise<Adoption> {
  const adoption = await startCaughtUpStandby(kit);
  await adoption.standby.instance.stop("fast");
  return adoption;
}
