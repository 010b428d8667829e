import { assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { listNames, logDestructionTo } from "../../base/mod.ts";
import { withInstances } from "../kits/pg/instance/instance_kit.ts";

const REASON = { kind: "scratch" } as const;

/** Makes the first deletion after that of a `pg_wal` fail, as a crash would. */
function crashAfterWal(): Disposable {
  let isWalGone = false;
  logDestructionTo((_level, _code, message) => {
    if (isWalGone) throw new Error("Crashed");
    isWalGone = message.includes("/pg_wal");
  });
  return { [Symbol.dispose]: () => logDestructionTo(null) };
}

Deno.test("setAside() keeps the complete data directory after an interrupted removal of an older one (R29)", () =>
  withInstances(async (kit) => {
    const { data } = (await kit.make("a")).instance;
    const old = `${data.path}.pgraft-old`;
    for (const path of [data.path, old]) await Deno.mkdir(join(path, "pg_wal"), { recursive: true });

    // The removal of the older directory crashes after it has deleted pg_wal.
    {
      using _crash = crashAfterWal();
      await assertRejects(() => data.dropOld(REASON), Error, "Crashed");
    }

    // That remnant must not be kept in place of the complete directory.
    await data.setAside(REASON);
    assertEquals(await listNames(old), ["pg_wal"]);

    await data.dropOld(REASON);
    assertEquals((await listNames(dirname(old))).filter((name) => name.includes(".pgraft-")), []);
  }));
