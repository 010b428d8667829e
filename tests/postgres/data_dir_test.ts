/**
 * Before a clone, `setAside()` renames the data directory to `.pgraft-old`, unless an older one already has that name.
 * `dropOld()` deletes `.pgraft-old`. A half-deleted directory must never be kept in place of a complete one.
 *
 * Rule R29 in docs/internals/rules.md: the old data stays until the clone that replaces it works.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, logDestructionTo } from "../../base/mod.ts";
import { type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";

/** Whatever deletes data must be told why that is safe. This reason says that the data is of no value. */
const SCRATCH = { kind: "scratch" } as const;

/** Creates a data directory and an older one, each with only `pg_wal`, and crashes while deleting the older. */
async function crashWhileDroppingOld({ instance, dataDir }: TestInstance): Promise<void> {
  await Deno.mkdir(join(dataDir, "pg_wal"), { recursive: true });
  await Deno.mkdir(join(`${dataDir}.pgraft-old`, "pg_wal"), { recursive: true });

  // Each deletion is logged before it happens, so a log that throws stops the deletion that follows pg_wal's.
  let isWalGone = false;
  logDestructionTo((_level, _code, message) => {
    if (isWalGone) throw new Error("Crashed");
    isWalGone = message.includes("/pg_wal");
  });
  try {
    await assertRejects(() => instance.data.dropOld(SCRATCH), Error, "Crashed");
  } finally {
    logDestructionTo(null);
  }
}

Deno.test("setAside() keeps the complete data directory after an interrupted removal of an older one", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");
    await crashWhileDroppingOld(server);

    await server.instance.data.setAside(SCRATCH);

    // The half-deleted directory has lost its pg_wal, so this must be the complete one.
    assertEquals(await listNames(`${server.dataDir}.pgraft-old`), ["pg_wal"]);
  }));

Deno.test("dropOld() also deletes the remains of an interrupted removal", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");
    await crashWhileDroppingOld(server);
    await server.instance.data.setAside(SCRATCH);

    await server.instance.data.dropOld(SCRATCH);

    const leftovers = (await listNames(kit.root)).filter((name) => name.includes(".pgraft-"));
    assertEquals(leftovers, []);
  }));
