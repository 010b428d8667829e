/**
 * CREATE DATABASE with the strategy FILE_COPY is replayed by copying the template's files. If the template changes
 * afterwards, replay from a backup can produce a wrong copy. findDamagedDatabase() detects this in the WAL.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { parseLsn, present } from "../../base/mod.ts";
import { type InstanceKit, PROGRAMS, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { readControl } from "../../pg/instance/host/control_file.ts";
import { findDamagedDatabase } from "../../pg/instance/wal/database_copies.ts";

const TEMPLATE_CHANGED = /used as a template, and then changed or dropped/;
const TIMEOUT_MS = 60_000;
/** Before PostgreSQL 15, copying files is the only strategy, and has no clause. */
const FILE_COPY = PROGRAMS.major < 15 ? "" : "strategy file_copy";

interface Copy {
  readonly server: TestInstance;
  /** The WAL position just before the copy. */
  readonly startLsn: number;
}

async function runIn<Row>({ instance }: TestInstance, database: string, sql: string): Promise<Row[]> {
  const session = await instance.open({ database, timeoutMs: TIMEOUT_MS });
  return await session.run<Row>(sql, [], TIMEOUT_MS).finally(() => session.end());
}

/** Starts a server, and creates a database from the template `model`, which has the tables `empty` and `filled`. */
async function copyModel(kit: InstanceKit): Promise<Copy> {
  const server = await kit.primary("a");
  await runIn(server, "postgres", "create database model");
  await runIn(server, "model", "create table public.empty (id int)");
  await runIn(server, "model", "create table public.filled as select generate_series(1, 9) as id");

  const [start] = await runIn<{ lsn: string }>(server, "postgres", "select pg_current_wal_insert_lsn()::text as lsn");
  await runIn(server, "postgres", `create database duplicate template model ${FILE_COPY}`);
  return { server, startLsn: present(parseLsn(start?.lsn ?? ""), "an LSN") };
}

/** Calls `findDamagedDatabase()` on the WAL since just before the copy. It describes the damage, or returns null. */
async function findDamagedDatabaseSince({ server: { dataDir }, startLsn }: Copy): Promise<string | null> {
  const control = await readControl(dataDir);
  assert(control.ok);
  const wal = { source: dataDir, segmentBytes: control.value.segmentBytes, startLsn, major: PROGRAMS.major };
  return await findDamagedDatabase(wal, undefined);
}

Deno.test("findDamagedDatabase() ignores a change in another database", () =>
  withInstances(async (kit) => {
    const copy = await copyModel(kit);

    await runIn(copy.server, "postgres", "create table public.other as select 1");

    assertEquals(await findDamagedDatabaseSince(copy), null);
  }));

Deno.test("findDamagedDatabase() detects an insert into a new page of the template", () =>
  withInstances(async (kit) => {
    const copy = await copyModel(kit);

    await runIn(copy.server, "model", "insert into public.empty values (1)");

    assertMatch(await findDamagedDatabaseSince(copy) ?? "", TEMPLATE_CHANGED);
  }));

// The first change to an existing page logs an image of it, whose header is longer if it is compressed.
for (const compression of ["off", "on"]) {
  Deno.test(`findDamagedDatabase() detects a change to an existing page with wal_compression ${compression}`, () =>
    withInstances(async (kit) => {
      const copy = await copyModel(kit);

      const change = `set local wal_compression = ${compression}; delete from public.filled where id = 1`;
      await runIn(copy.server, "model", change);

      assertMatch(await findDamagedDatabaseSince(copy) ?? "", TEMPLATE_CHANGED);
    }));
}

Deno.test("findDamagedDatabase() detects that the template was dropped", () =>
  withInstances(async (kit) => {
    const copy = await copyModel(kit);

    await runIn(copy.server, "postgres", "drop database model");

    assertMatch(await findDamagedDatabaseSince(copy) ?? "", TEMPLATE_CHANGED);
  }));
