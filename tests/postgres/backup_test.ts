/**
 * Tests `clone()`, which copies a running server over pgraft's own backup stream.
 *
 * The source sends frames: `begin` with the "plan" that lists its files, `blocks` for each batch of file content,
 * `wal`, and `end`. A "link" sits between the source and the receiver, and lets a test act at a frame, rewrite it, or
 * cut the stream. The receiver writes to a staging directory, which replaces its data directory at the end.
 * `writeRow()` and `readRows()` use a table of integers. `kit.primary()` and `kit.standby()` start real servers, and
 * `kit.make()` creates an instance without a data directory.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  cloneFrom,
  cutAt,
  cutBefore,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LIMIT_MS,
  type Link,
  readRows,
  rewriting,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { WAL_INTERVAL_MS } from "../../pg/instance/clone/sender.ts";
import type { SourceMessage } from "../../pg/instance/clone/protocol.ts";

const NOT_VALID = "is not valid";
const OUTSIDE_DATA_DIR = "is not within the data directory";
const UNEXPECTED_FRAME = "has an unexpected";

/** Clones `source` into `target`. Every target in this file is named "b", and streams through the slot `pgraft_b`. */
async function clone(target: TestInstance, source: TestInstance, link?: Link): Promise<void> {
  await target.instance.rejoin.clone(cloneFrom(source, link));
}

Deno.test("a clone includes the WAL that was written during the backup", () =>
  withInstances(async (kit) => {
    // The source has the row 1, and writes the rows 2 to 4 during the backup.
    const { target } = await cloneBusyPrimary(kit);

    await startAlone(target);

    assertEquals(await readRows(target), [1, 2, 3, 4]);
  }));

Deno.test("a clone can stream from where its backup ended", () =>
  withInstances(async (kit) => {
    // The backup ends with the row 4.
    const { source, target } = await cloneBusyPrimary(kit);
    await startAlone(target);
    await target.instance.stop("fast");
    await writeRow(source, 5);

    await startStreaming(target, source);

    assertEquals(await readRows(target), [1, 2, 3, 4, 5]);
  }));

Deno.test("a finished clone leaves no session or slot on its source", () =>
  withInstances(async (kit) => {
    const { source } = await cloneBusyPrimary(kit);

    await untilBackupsAreReleased(source);
  }));

Deno.test("a clone is a base backup that starts as a standby", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const target = await kit.make("b");

    await clone(target, source);

    assert(await pathExists(join(target.dataDir, "backup_label")));
    assert(await pathExists(join(target.dataDir, "standby.signal")));
  }));

Deno.test("a clone omits the files that belong to the running source", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await source.instance.slots.setSlots(["pgraft_b"]);
    await Deno.writeTextFile(join(source.dataDir, "pgsql_tmp1"), "a temporary file");
    const target = await kit.make("b");

    await clone(target, source);

    assert(!await pathExists(join(target.dataDir, "pgsql_tmp1")));
    assert(!await pathExists(join(target.dataDir, "postmaster.pid")));
    assertEquals(await Array.fromAsync(Deno.readDir(join(target.dataDir, "pg_replslot"))), []);
  }));

// The steps share the servers, and run in order.
Deno.test("a clone of a standby that replays WAL during the backup", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await writeRow(primary, 1);
    const source = await kit.standby("s", primary);
    await primary.instance.slots.setSlots(["pgraft_s", "pgraft_b"]);
    const target = await kit.make("b");
    // The source replays one more row for each batch, and a checkpoint in the middle.
    const ROW_BEFORE_CHECKPOINT = 5;
    const LAST_ROW = 9;
    let row = 1;
    const writing = atFrame("blocks", async () => {
      if (row === LAST_ROW) return;
      row += 1;
      await writeRow(primary, row);
      if (row === ROW_BEFORE_CHECKPOINT) await primary.instance.query("checkpoint");
      await primary.instance.query("select pg_switch_wal()");
      await waitUntil("the source has replayed the row", () => hasReplayedAll(source, primary));
    });

    await clone(target, source, writing);
    assert(row > ROW_BEFORE_CHECKPOINT, "The backup has ended before the checkpoint");

    await t.step("leaves no session or slot on the standby", () => untilBackupsAreReleased(source));

    await t.step("becomes consistent by itself, with the primary's first rows", async () => {
      await startAlone(target);

      // How many rows it has depends on where the backup has ended.
      const rows = await readRows(target);
      const primaryRows = await readRows(primary);
      assert(rows.length > 0);
      assertEquals(rows, primaryRows.slice(0, rows.length));
    });

    await t.step("catches up by streaming from the primary", async () => {
      await target.instance.stop("fast");
      await writeRow(primary, LAST_ROW + 1);

      await startStreaming(target, primary);

      assertEquals(await readRows(target), await readRows(primary));
    });
  }));

Deno.test("a standby that does not stream refuses to be a source", () =>
  withInstances(async (kit) => {
    const source = await kit.standby("s", await kit.primary("a"));
    await stopStreaming(source);
    const target = await kit.make("b");

    await assertRejects(() => clone(target, source), Error, "nor a streaming standby");
  }));

Deno.test("a clone fails without leaving data if the session that started its backup has ended", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const target = await kit.make("b");
    const terminating = atFrame("begin", async () => {
      // The session that has started the backup is the one that holds its temporary slot.
      await source.instance.query("select pg_terminate_backend(active_pid) from pg_replication_slots where temporary");
      await untilBackupsAreReleased(source);
    });

    const error = await assertRejects(() => clone(target, source, terminating), InstanceError);

    assertMatch(error.message, /PostgreSQL has closed the connection/);
    assertEquals(await target.instance.data.inspect(), { kind: "empty" });
    await assertStagingCannotStart(target);
  }));

Deno.test("a clone whose source is promoted reports the new timeline, and not a lack of retained WAL", () =>
  withInstances(async (kit) => {
    const source = await kit.standby("s", await kit.primary("a"));
    const target = await kit.make("b");
    const promoting = atFrame("begin", async () => {
      const begunAtMs = performance.now();
      await stopStreaming(source);
      await source.instance.promote({ timeoutMs: LIMIT_MS });
      // The source will look for these segments on the old timeline, where they do not exist.
      await writeSegment(source, 1);
      await writeSegment(source, 2);
      await waitUntil("the source is due to send WAL", () => performance.now() - begunAtMs > WAL_INTERVAL_MS);
    });

    const error = await assertRejects(() => clone(target, source, promoting), InstanceError);

    assertMatch(error.message, /has switched timelines/);
  }));

/** A frame begins with 8 bytes of lengths, followed by its header and its data. `cutAt()` passes so many bytes. */
const BROKEN_LINKS: Readonly<Record<string, Link>> = {
  "before the first byte": cutAt(0),
  "after the first byte": cutAt(1),
  "one byte before the end of the lengths": cutAt(7),
  "one byte into the header": cutAt(9),
  "within the plan": cutAt(300),
  "before the first blocks": cutBefore("blocks"),
  "before the first WAL": cutBefore("wal"),
  "before the last frame": cutBefore("end"),
};

Deno.test("an interrupted clone", (t) =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const target = await kit.make("b");
    await clone(target, source);
    const oldData = await target.instance.data.inspect();

    for (const [where, link] of Object.entries(BROKEN_LINKS)) {
      await t.step(`leaves only the old data usable if the stream breaks ${where}`, async () => {
        await assertRejects(() => clone(target, source, link), Error, "Cloning from the source failed");

        assertEquals(await target.instance.data.inspect(), oldData);
        await assertStagingCannotStart(target);
      });
    }

    await t.step("leaves no session or slot on its source", () => untilBackupsAreReleased(source));
  }));

/** The parts of a plan that a test can forge. By default, a plan lists only the file "a", of one byte. */
interface ForgedPlan {
  readonly layout?: Readonly<Record<string, unknown>>;
  readonly path?: string;
  readonly offset?: number;
  readonly fileBytes?: number;
}

Deno.test("clone() rejects a plan", (t) =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const target = await kit.make("b");
    const assertRejected = (plan: ForgedPlan, message: string): Promise<unknown> =>
      assertRejects(() => clone(target, source, withPlan(plan)), Error, message);

    await t.step("with a file whose path is not plain and relative", async () => {
      for (const path of ["../x", "/etc/x", "a//b", "base/./1", "", "a\0b"]) {
        await assertRejected({ path }, OUTSIDE_DATA_DIR);
      }
    });

    await t.step("whose layout leads out of the data directory", async () => {
      await assertRejected({ layout: { directories: ["../x"] } }, OUTSIDE_DATA_DIR);
      await assertRejected({ layout: { sparseFiles: [{ path: "../x" }] } }, OUTSIDE_DATA_DIR);
      await assertRejected({ layout: { tablespaces: [{ path: ".." }] } }, OUTSIDE_DATA_DIR);
    });

    await t.step("with a tablespace link outside pg_tblspc", async () => {
      await assertRejected({ layout: { tablespaces: [{ path: "base", location: kit.root }] } }, NOT_VALID);
    });

    await t.step("with a tablespace at a relative location", async () => {
      await assertRejected({ layout: { tablespaces: [{ path: "pg_tblspc/1", location: "relative" }] } }, NOT_VALID);
    });

    await t.step("with an offset that is negative, unaligned, or beyond the end of the file", async () => {
      // An offset must be a multiple of the batch size. 2 ** 30 is one, but the file has only 9 bytes.
      for (const offset of [-1, 1, 2 ** 30]) await assertRejected({ offset, fileBytes: 9 }, NOT_VALID);
    });
  }));

interface ForgedFrame {
  readonly name: string;
  readonly type: SourceMessage["type"];
  /** Replaces fields in the header of each frame of that type. */
  readonly changes: Readonly<Record<string, unknown>>;
  readonly message: string;
}

const FORGED_FRAMES: readonly ForgedFrame[] = [
  {
    name: "is of another cluster",
    type: "begin",
    changes: { systemId: "1" },
    message: "has system identifier 1, expected",
  },
  { name: "has another major version", type: "begin", changes: { major: 9 }, message: "Use the same major version" },
  { name: "reports a failure", type: "begin", changes: { type: "failed", why: "why not" }, message: "why not" },
  // A batch is identified by the offset of its line in the plan, and no line starts at byte 1.
  { name: "sends a batch that was not requested", type: "blocks", changes: { batch: 1 }, message: UNEXPECTED_FRAME },
  { name: "ends before its blocks", type: "blocks", changes: { type: "end" }, message: UNEXPECTED_FRAME },
  { name: "omits a batch's files", type: "blocks", changes: { ranges: [] }, message: "do not match the list of files" },
  { name: "sends WAL outside pg_wal", type: "wal", changes: { name: "../PG_VERSION" }, message: NOT_VALID },
  { name: "sends WAL at a negative offset", type: "wal", changes: { offset: -1 }, message: NOT_VALID },
];

Deno.test("clone() fails without leaving data", (t) =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance } = await kit.make("b");
    const systemId = (await source.instance.data.control())?.systemId ?? null;

    for (const { name, type, changes, message } of FORGED_FRAMES) {
      await t.step(`if the source ${name}`, async () => {
        const forging = rewriting(({ header, data }) => ({
          header: header.type === type ? { ...header, ...changes } : header,
          data,
        }));

        await assertRejects(() => instance.rejoin.clone({ ...cloneFrom(source, forging), systemId }), Error, message);

        assertEquals(await instance.data.inspect(), { kind: "empty" });
      });
    }
  }));

/** Starts a clone without an upstream, so that it has only the WAL that came with its backup. */
async function startAlone({ instance }: TestInstance): Promise<void> {
  await instance.files.render(STANDALONE);
  await instance.start();
}

async function startStreaming(standby: TestInstance, primary: TestInstance): Promise<void> {
  await standby.instance.files.render(following(primary, "b"));
  await standby.instance.start();
  await waitUntil("the standby streams", () => isStreaming(standby));
  await waitUntil("the standby has caught up", () => hasReplayedAll(standby, primary));
}

async function stopStreaming(standby: TestInstance): Promise<void> {
  await standby.instance.files.render(STANDALONE);
  await standby.instance.reload();
  await waitUntil("the standby has stopped streaming", async () => !await isStreaming(standby));
}

/** Writes a row, and completes its WAL segment. */
async function writeSegment(primary: TestInstance, id: number): Promise<void> {
  await writeRow(primary, id);
  await primary.instance.query("select pg_switch_wal()");
}

/** Waits until no backup holds a session or a temporary slot on the source. */
function untilBackupsAreReleased({ instance }: TestInstance): Promise<void> {
  return waitUntil("the source has released its backups", async () => {
    const held = await instance.query(`
      select from pg_replication_slots where temporary
      union all
      select from pg_stat_activity where query ~ 'backup_st|start_backup' and pid <> pg_backend_pid()`);
    return held.length === 0;
  });
}

/** PostgreSQL cannot start from a directory without pg_control. */
async function assertStagingCannotStart({ instance }: TestInstance): Promise<void> {
  assert(!await pathExists(join(instance.data.staging, "global/pg_control")));
}

/** A link that runs `event` before it passes on a frame of this type. */
function atFrame(type: SourceMessage["type"], event: () => Promise<void>): Link {
  return rewriting(async (frame) => {
    if (frame.header.type === type) await event();
    return frame;
  });
}

/** Clones a primary that has the row 1, and writes the rows 2 to 4 during the backup, each in its own WAL segment. */
async function cloneBusyPrimary(kit: InstanceKit): Promise<{ source: TestInstance; target: TestInstance }> {
  const source = await kit.primary("a");
  await writeRow(source, 1);
  await source.instance.query("create unlogged table public.gone (id int)");
  await source.instance.query("insert into public.gone values (1)");
  await source.instance.slots.setSlots(["pgraft_b"]);
  const target = await kit.make("b");

  const unwritten = [2, 3, 4];
  const writing = atFrame("blocks", async () => {
    for (const id of unwritten.splice(0)) await writeSegment(source, id);
  });
  await clone(target, source, writing);
  assertEquals(unwritten, []);
  return { source, target };
}

/** A link that replaces the source's plan, which is one line of JSON for the layout, and one for each batch. */
function withPlan({ layout = {}, path = "a", offset = 0, fileBytes = 1 }: ForgedPlan): Link {
  const lines = [{ directories: [], tablespaces: [], sparseFiles: [], ...layout }, [[path, offset, fileBytes]]];
  const data = new TextEncoder().encode(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  return rewriting(({ header }) => ({ header, data }));
}
