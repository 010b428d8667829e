import { pidsIn } from "../../base/mod.ts";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { LIMIT_MS, STANDALONE, type TestInstance, untilInstance, withKit } from "../kits/pg/instance/instance_kit.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

/** As many places as PostgreSQL has by itself, and some. */
const LOGINS = 105;

/** The agent keeps so many connections at most. */
const KEPT = 4;

/** A client that says who it is, and never gives a password. */
async function beginLogin({ port }: TestInstance): Promise<Deno.TcpConn> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  const words = "user\0pgraft_replication\0database\0postgres\0\0";
  const packet = new Uint8Array(8 + words.length);
  new DataView(packet.buffer).setUint32(0, packet.length);
  new DataView(packet.buffer).setUint32(4, 196_608);
  new TextEncoder().encodeInto(words, packet.subarray(8));
  await conn.write(packet);
  return conn;
}

Deno.test("the agent can log in while unauthenticated clients hold all connection slots", async () => {
  await withKit(async (kit) => {
    const made = await kit.primary("full");
    const { instance } = made;
    const unauthenticated: Deno.TcpConn[] = [];
    kit.defer(() => unauthenticated.forEach((conn) => conn.close()));
    for (let left = LOGINS; left > 0; left--) {
      unauthenticated.push(await beginLogin(made));
    }
    const waiting = (): number => pidsIn(made.dataDir).filter((pid) => titleOf(pid).endsWith("authentication")).length;
    // All but those that the agent keeps.
    await untilInstance("no place is left", () => waiting() >= 100 - KEPT);
    const own = await instance.open({ timeoutMs: LIMIT_MS });
    assert(own.pid > 0);
    await own.end();
    assertMatch(made.log.join("\n"), /connection_slots_exhausted/);
  });
});

Deno.test("a login takes ten seconds at most, unless users say otherwise", async () => {
  await withKit(async (kit) => {
    const read = async ({ instance }: TestInstance): Promise<unknown> =>
      (await instance.query("show authentication_timeout"))[0];
    assertEquals(await read(await kit.primary("short")), { authentication_timeout: "10s" });
    const long = new Map([["authentication_timeout", "45s"]]);
    assertEquals(await read(await kit.primary("long", { parameters: long })), { authentication_timeout: "45s" });
  });
});

Deno.test("a limit on the database postgres does not pass for a server that admits no client", async () => {
  await withKit(async (kit) => {
    const { instance } = await kit.initialized("limited");
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.start();
    await instance.promote({ timeoutMs: LIMIT_MS });
    await instance.query("alter database postgres connection limit 0");
    assertEquals(await instance.logins.checkLogin(await instance.logins.resetLoginCheckRole()), { kind: "ok" });
  });
});
