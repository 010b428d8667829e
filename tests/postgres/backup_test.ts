/**
 * Tests cloning over the agents' own backup stream. A `Link` sits between the source and the receiver, and lets a test
 * act at a given frame, rewrite it, or cut the stream there.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { encodeJson, pathExists } from "../../base/mod.ts";
import {
  cloneFrom,
  cutAt,
  cutBefore,
  following,
  hasReplayedAll,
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
import { decodeDataFrames, encodeDataFrame } from "../../pg/instance/clone/frames.ts";
import { BackupFormatError, readPieces } from "../../pg/instance/clone/file_pieces.ts";
import { namesToCopy } from "../../pg/instance/clone/listing.ts";
import type { SourceMessage } from "../../pg/instance/clone/protocol.ts";
import { walSegmentName } from "../../pg/instance/wal/file_names.ts";

const INVALID_IN_STREAM = "is not valid";
const PATH_ESCAPES = "is not within the data directory";
const UNEXPECTED_FRAME = "has an unexpected";

async function startStreaming(standby: TestInstance, source: TestInstance): Promise<void> {
  await standby.instance.files.render(following(source, "b"));
  await standby.instance.start();
  await waitUntil("the standby streams", () => isStreaming(standby));
  await waitUntil("the standby has caught up", () => hasReplayedAll(standby, source));
}

/** The sessions and temporary slots that a running backup holds on its source. */
async function countBackupSessionsAndSlots({ instance }: TestInstance): Promise<number> {
  const [row] = await instance.query<{ count: string }>(
    `select (select count(*) from pg_replication_slots where temporary)
      + (select count(*) from pg_stat_activity where query ~ 'backup_st|start_backup' and pid <> pg_backend_pid())
      as count`,
  );
  return Number(row?.count);
}

/** A link that runs `event` whenever the source has sent the blocks of a batch. */
function afterEachBatch(event: () => Promise<void>): Link {
  return rewriting(async (frame) => {
    if (frame.header.type === "blocks") await event();
    return frame;
  });
}

Deno.test("a clone includes the WAL written during the backup, and none of the running server's temporary files", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await writeRow(source, 1);
    await source.instance.query("create unlogged table public.gone (id int)");
    await source.instance.query("insert into public.gone values (1)");
    await source.instance.slots.setSlots(["pgraft_b"]);
    await Deno.writeTextFile(join(source.dataDir, "pgsql_tmp1"), "not ours");

    let isWritten = false;
    const clone = await kit.make("b");
    await clone.instance.rejoin.clone(cloneFrom(
      source,
      afterEachBatch(async () => {
        if (isWritten) return;
        isWritten = true;
        // Several WAL segments, which recovery can get only from the backup stream.
        for (const id of [2, 3, 4]) {
          await writeRow(source, id);
          await source.instance.query("select pg_switch_wal()");
        }
      }),
    ));

    assert(isWritten);
    const names = (await Array.fromAsync(Deno.readDir(clone.dataDir))).map(({ name }) => name);
    assert(!names.includes("pgsql_tmp1") && !names.includes("postmaster.pid"));
    assert(names.includes("backup_label") && names.includes("standby.signal"));
    const slots = Deno.readDir(join(clone.dataDir, "pg_replslot"));
    assertEquals(await Array.fromAsync(slots), []);
    await waitUntil(
      "the source has released the backup",
      async () => await countBackupSessionsAndSlots(source) === 0,
    );

    // The clone reaches a consistent state without its source, so all the WAL it needs was sent.
    await clone.instance.files.render({ ...following(source, "b"), upstream: null });
    await clone.instance.start();
    assertEquals(await readRows(clone), [1, 2, 3, 4]);
    await clone.instance.stop("fast");

    // The clone can also stream from where the backup ended.
    await writeRow(source, 5);
    await startStreaming(clone, source);
    assertEquals(await readRows(clone), [1, 2, 3, 4, 5]);
  }));

Deno.test(
  "clone() copies from a standby that keeps replaying WAL",
  () =>
    withInstances(async (kit) => {
      const primary = await kit.primary("a");
      await writeRow(primary, 1);
      const source = await kit.standby("s", primary);
      await primary.instance.slots.setSlots(["pgraft_s", "pgraft_b"]);

      // The primary writes a row after each batch, with a checkpoint in between.
      let written = 1;
      const clone = await kit.make("b");
      await clone.instance.rejoin.clone(cloneFrom(
        source,
        afterEachBatch(async () => {
          if (written > 8) return;
          written += 1;
          await writeRow(primary, written);
          if (written === 5) await primary.instance.query("checkpoint");
          await primary.instance.query("select pg_switch_wal()");
          await waitUntil("the source has replayed the row", () => hasReplayedAll(source, primary));
        }),
      ));

      assert(written > 5);
      await waitUntil(
        "the source has released the backup",
        async () => await countBackupSessionsAndSlots(source) === 0,
      );

      // Without an upstream, the clone reaches a consistent state with a prefix of the rows.
      await clone.instance.files.render({ ...following(primary, "b"), upstream: null });
      await clone.instance.start();
      const rows = await readRows(clone);
      assert(rows.length > 0);
      assertEquals(rows, (await readRows(primary)).slice(0, rows.length));
      await clone.instance.stop("fast");

      await writeRow(primary, 100);
      await startStreaming(clone, primary);
      assertEquals(await readRows(clone), await readRows(primary));
    }),
);

Deno.test("a standby that does not stream refuses to be a clone source", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const source = await kit.standby("s", primary);
    await source.instance.files.render({ ...following(primary, "s"), upstream: null });
    await source.instance.reload();
    await waitUntil("the source has stopped streaming", async () => !await isStreaming(source));

    const clone = await kit.make("b");
    await assertRejects(
      () => clone.instance.rejoin.clone(cloneFrom(source)),
      Error,
      "nor a streaming standby",
    );
  }));

/** A link that runs `event` when the backup has begun, and before the source has read any data. */
function afterBegin(event: () => Promise<void>): Link {
  return rewriting(async (frame) => {
    if (frame.header.type === "begin") await event();
    return frame;
  });
}

Deno.test("a clone fails if the session that started its backup has ended", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance: { data, rejoin } } = await kit.make("b");

    const terminating = afterBegin(async () => {
      await source.instance.query("select pg_terminate_backend(active_pid) from pg_replication_slots where temporary");
      await waitUntil("the session has ended", async () => await countBackupSessionsAndSlots(source) === 0);
    });
    const error = await assertRejects(() => rejoin.clone(cloneFrom(source, terminating)), InstanceError);

    assertMatch(error.message, /PostgreSQL has closed the connection/);
    assertEquals(await data.inspect(), { kind: "empty" });
    assert(!await pathExists(join(data.staging, "global/pg_control")));
  }));

Deno.test("a clone whose source is promoted reports the new timeline, and not a lack of retained WAL", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const source = await kit.standby("s", primary);
    const { instance: { rejoin } } = await kit.make("b");

    const promoting = afterBegin(async () => {
      const begunAtMs = performance.now();
      await source.instance.files.render(STANDALONE);
      await source.instance.reload();
      await waitUntil("the source has stopped streaming", async () => !await isStreaming(source));
      await source.instance.promote({ timeoutMs: LIMIT_MS });
      await writeRow(source, 1);
      await source.instance.query("select pg_switch_wal()");
      await writeRow(source, 2);
      await source.instance.query("select pg_switch_wal()");
      await waitUntil("the source is due to send WAL", () => performance.now() - begunAtMs > WAL_INTERVAL_MS);
    });
    const error = await assertRejects(() => rejoin.clone(cloneFrom(source, promoting)), InstanceError);

    assertMatch(error.message, /has switched timelines/);
  }));

Deno.test("an interrupted clone keeps the old data, and leaves no files from which a server could start", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance: { data, rejoin } } = await kit.make("b");
    await rejoin.clone(cloneFrom(source));
    const before = await data.inspect();

    // The links break after a number of bytes, or before the first frame of a type.
    const brokenLinks = [...[0, 1, 7, 9, 300].map(cutAt), ...(["blocks", "wal", "end"] as const).map(cutBefore)];
    for (const link of brokenLinks) {
      await assertRejects(() => rejoin.clone(cloneFrom(source, link)), Error, "Cloning from the source failed");
      assertEquals(await data.inspect(), before);
      assert(!await pathExists(join(data.staging, "global/pg_control")));
    }
    await waitUntil(
      "the source has released all backups",
      async () => await countBackupSessionsAndSlots(source) === 0,
    );
  }));

Deno.test("decodeDataFrames() reassembles frames, and rejects a truncated or oversized one", async () => {
  const frames = [encodeDataFrame("a"), encodeDataFrame("b", new Uint8Array(999)), encodeDataFrame("c")];
  const bytes = new Uint8Array(await new Blob(frames).arrayBuffer());
  async function* inPieces(size: number, end: number): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < end; at += size) {
      yield await Promise.resolve(bytes.subarray(at, Math.min(at + size, end)));
    }
  }

  for (const size of [1, 7, 100, 5000]) {
    const read = await Array.fromAsync(decodeDataFrames(inPieces(size, bytes.length)));
    assertEquals(read.map(({ header, data }) => [header, data.length]), [["a", 0], ["b", 999], ["c", 0]]);
  }

  await assertRejects(() => Array.fromAsync(decodeDataFrames(inPieces(64, bytes.length - 1))), BackupFormatError);

  // The first byte belongs to the frame's size.
  bytes[0] = 255;
  await assertRejects(
    () => Array.fromAsync(decodeDataFrames(inPieces(64, bytes.length))),
    BackupFormatError,
    "Invalid frame size",
  );
});

/** A clone plan with one batch of one range, which is `[path, offset, length]`. */
function planOf(layout: Record<string, unknown>, range: readonly unknown[]): Uint8Array<ArrayBuffer> {
  const lines = [{ directories: [], tablespaces: [], sparseFiles: [], ...layout }, [range]];
  return Uint8Array.from(lines.flatMap((line) => [...encodeJson(line), 0x0a]));
}

Deno.test("clone() rejects paths outside the data directory, and invalid offsets", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance: { rejoin } } = await kit.make("b");
    /** Clones over a link that replaces the data of every frame with this plan. */
    const assertPlanRejected = (data: Uint8Array<ArrayBuffer>, message: string): Promise<unknown> =>
      assertRejects(
        () => rejoin.clone(cloneFrom(source, rewriting(({ header }) => ({ header, data })))),
        Error,
        message,
      );

    for (const path of ["../x", "/etc/x", "a//b", "base/./1", "", "a\0b"]) {
      await assertPlanRejected(planOf({}, [path, 0, 1]), PATH_ESCAPES);
    }

    const layouts = [{ directories: ["../x"] }, { sparseFiles: [{ path: "../x" }] }, { tablespaces: [{ path: ".." }] }];
    for (const layout of layouts) await assertPlanRejected(planOf(layout, ["a", 0, 1]), PATH_ESCAPES);

    for (const tablespace of [{ path: "base", location: kit.root }, { path: "pg_tblspc/1", location: "relative" }]) {
      await assertPlanRejected(planOf({ tablespaces: [tablespace] }, ["a", 0, 1]), INVALID_IN_STREAM);
    }

    for (const offset of [-1, 1, 1 << 30]) await assertPlanRejected(planOf({}, ["a", offset, 9]), INVALID_IN_STREAM);
  }));

Deno.test("clone() refuses frames of another cluster or version, and frames that do not match the plan", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const { instance: { data, rejoin } } = await kit.make("b");
    const systemId = (await source.instance.data.control())?.systemId ?? null;
    const cases:
      readonly (readonly [frameType: SourceMessage["type"], changes: Record<string, unknown>, message: string])[] = [
        ["begin", { systemId: "1" }, "has system identifier 1, expected"],
        ["begin", { major: 9 }, "Use the same major version"],
        ["begin", { type: "failed", why: "why not" }, "why not"],
        ["blocks", { batch: 1 }, UNEXPECTED_FRAME],
        ["blocks", { type: "end" }, UNEXPECTED_FRAME],
        ["blocks", { ranges: [] }, "do not match the list of files"],
        ["wal", { name: "../PG_VERSION" }, INVALID_IN_STREAM],
        ["wal", { offset: -1 }, INVALID_IN_STREAM],
      ];

    for (const [type, changes, message] of cases) {
      const link = rewriting(({ header, data }) => ({
        header: header.type === type ? { ...header, ...changes } : header,
        data,
      }));
      await assertRejects(() => rejoin.clone({ ...cloneFrom(source, link), systemId }), Error, message);
    }

    assertEquals(await data.inspect(), { kind: "empty" });
  }));

Deno.test("readPieces() yields one piece for an empty file and none for a missing one, and stops at the limit", async () => {
  const directory = await Deno.makeTempDir();
  /** Reads in pieces of four bytes, and returns each as "offset:text". */
  const read = async (path: string, maxBytes?: number): Promise<string[]> =>
    await Array.fromAsync(
      readPieces(directory, path, new Uint8Array(4), maxBytes),
      ({ offset, data }) => `${offset}:${new TextDecoder().decode(data)}`,
    );
  try {
    await Deno.writeTextFile(join(directory, "empty"), "");
    await Deno.writeTextFile(join(directory, "full"), "abcdefgh");

    assertEquals(await read("missing"), []);
    assertEquals(await read("empty"), ["0:"]);
    assertEquals(await read("full"), ["0:abcd", "4:efgh"]);
    assertEquals(await read("full", 5), ["0:abcd", "4:e"]);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("namesToCopy() omits temporary files, caches, and all but the init fork of an unlogged relation", () => {
  // Relation 1 is ordinary, 2 is unlogged, and t3_4 is temporary.
  const names = [
    "1",
    "1.1",
    "1_fsm",
    "2",
    "2_init",
    "2_vm",
    "t3_4",
    "t3_4_fsm",
    "pg_filenode.map",
    "pg_internal.init.7",
    "PG_VERSION",
    "pgsql_tmp8.1",
  ];
  const kept = ["1", "1.1", "1_fsm", "2_init", "pg_filenode.map", "PG_VERSION"];

  assertEquals([...namesToCopy("base/5", names)], kept);
  assertEquals([...namesToCopy("pg_tblspc/9/PG_15_2/5", names)], kept);
});

Deno.test("namesToCopy() omits the running server's files at the top of the data directory", () => {
  const topLevel = ["backup_label", "postmaster.pid", "pg_hba.conf", "x.pgraft-new"];
  assertEquals([...namesToCopy("", topLevel)], ["pg_hba.conf"]);
});

Deno.test("walSegmentName() names WAL files as PostgreSQL does", () => {
  // The arguments are the timeline, the segment number and the segment size.
  assertEquals(walSegmentName(1, 1, 16 << 20), "000000010000000000000001");
  assertEquals(walSegmentName(26, 256, 16 << 20), "0000001A0000000100000000");
  assertEquals(walSegmentName(1, 5, 1 << 30), "000000010000000100000001");
});
