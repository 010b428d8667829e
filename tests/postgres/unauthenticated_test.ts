import { pidsIn } from "../../base/mod.ts";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { LIMIT_MS, STANDALONE, type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

/** A few more than max_connections. */
const LOGINS = 105;

/** The most connections that the agent keeps open. */
const AGENT_CONNECTIONS = 4;
const MAX_CONNECTIONS = 100;
const PROTOCOL_VERSION_3 = 196_608;

/** Sends a startup message, and never answers the request for a password. */
async function beginLogin({ port }: TestInstance): Promise<Deno.TcpConn> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  const parameters = "user\0pgraft_replication\0database\0postgres\0\0";
  const packet = new Uint8Array(8 + parameters.length);
  new DataView(packet.buffer).setUint32(0, packet.length);
  new DataView(packet.buffer).setUint32(4, PROTOCOL_VERSION_3);
  new TextEncoder().encodeInto(parameters, packet.subarray(8));
  await conn.write(packet);
  return conn;
}

Deno.test("the agent can log in while unauthenticated clients hold all connection slots", async () => {
  await withInstances(async (kit) => {
    const server = await kit.primary("full");
    const { instance } = server;
    const unauthenticated: Deno.TcpConn[] = [];
    kit.defer(() => unauthenticated.forEach((conn) => conn.close()));

    for (let remaining = LOGINS; remaining > 0; remaining--) {
      unauthenticated.push(await beginLogin(server));
    }
    const waiting = (): number =>
      pidsIn(server.dataDir).filter((pid) => titleOf(pid).endsWith("authentication")).length;
    // They take all slots but the agent's.
    await waitUntil("no connection slot is left", () => waiting() >= MAX_CONNECTIONS - AGENT_CONNECTIONS);

    const agentSession = await instance.open({ timeoutMs: LIMIT_MS });
    assert(agentSession.pid > 0);
    await agentSession.end();
    assertMatch(server.log.join("\n"), /connection_slots_exhausted/);
  });
});

Deno.test("authentication_timeout is ten seconds unless the user sets it", async () => {
  await withInstances(async (kit) => {
    const timeoutOf = async ({ instance }: TestInstance): Promise<unknown> =>
      (await instance.query("show authentication_timeout"))[0];

    assertEquals(await timeoutOf(await kit.primary("short")), { authentication_timeout: "10s" });
    const long = new Map([["authentication_timeout", "45s"]]);
    assertEquals(await timeoutOf(await kit.primary("long", { parameters: long })), { authentication_timeout: "45s" });
  });
});

Deno.test("the login check passes despite a connection limit on the database postgres", async () => {
  await withInstances(async (kit) => {
    const { instance } = await kit.initialized("limited");
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.start();
    await instance.promote({ timeoutMs: LIMIT_MS });
    await instance.query("alter database postgres connection limit 0");

    assertEquals(await instance.logins.checkLogin(await instance.logins.resetLoginCheckRole()), { kind: "ok" });
  });
});
