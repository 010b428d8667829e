import { assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { listNames, logDestructionTo } from "../../base/mod.ts";
import { withKit } from "../kits/pg/instance/instance_kit.ts";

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

Deno.test("a clone sets the whole copy aside, and not what an interrupted removal has left of an older one (R29)", () =>
  withKit(async (kit) => {
    const { data } = (await kit.make("a")).instance;
    const old = `${data.path}.pgraft-old`;
    for (const path of [data.path, old]) await Deno.mkdir(join(path, "pg_wal"), { recursive: true });
    {
      using _crash = crashAfterWal();
      await assertRejects(() => data.dropOld(REASON), Error, "Crashed");
    }
    await data.setAside(REASON);
    assertEquals(await listNames(old), ["pg_wal"]);

    await data.dropOld(REASON);
    assertEquals((await listNames(dirname(old))).filter((name) => name.includes(".pgraft-")), []);
  }));
