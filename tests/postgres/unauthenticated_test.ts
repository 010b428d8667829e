/**
 * Tests that the agent, the part of pgraft that manages a server, can log in when connections are limited.
 *
 * @module
 */
import { pidsIn } from "../../base/mod.ts";
import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import {
  type InstanceKit,
  LIMIT_MS,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

/** PostgreSQL's default. */
const MAX_CONNECTIONS = 100;
/** The most connections that the agent keeps open. */
const AGENT_CONNECTIONS = 4;
/** The major version is in the upper 16 bits. */
const PROTOCOL_VERSION_3 = 196_608;

/** Sends a startup message, and never answers the request for a password. */
async function beginLogin({ port }: TestInstance): Promise<Deno.TcpConn> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  const parameters = "user\0pgraft_replication\0database\0postgres\0\0";
  // The packet begins with its length and the protocol's version, of four bytes each.
  const packet = new Uint8Array(8 + parameters.length);
  new DataView(packet.buffer).setUint32(0, packet.length);
  new DataView(packet.buffer).setUint32(4, PROTOCOL_VERSION_3);
  new TextEncoder().encodeInto(parameters, packet.subarray(8));
  await conn.write(packet);
  return conn;
}

/** Begins more logins than the server allows, and waits until they hold all slots but the agent's. */
async function fillSlotsWithLogins(kit: InstanceKit, server: TestInstance): Promise<void> {
  // The surplus of five is arbitrary.
  for (let count = 0; count < MAX_CONNECTIONS + 5; count++) {
    const conn = await beginLogin(server);
    kit.defer(() => conn.close());
  }
  await waitUntil("no connection slot is left", () => {
    const logins = pidsIn(server.dataDir).filter((pid) => titleOf(pid).endsWith("authentication"));
    return logins.length >= MAX_CONNECTIONS - AGENT_CONNECTIONS;
  });
}

Deno.test("the agent can log in, with a warning, while unauthenticated clients hold all connection slots", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("full");
    await fillSlotsWithLogins(kit, server);

    const session = await server.instance.open({ timeoutMs: LIMIT_MS });
    kit.defer(() => session.end());

    // The session has a backend, so its login has succeeded.
    assertGreater(session.pid, 0);
    assertMatch(server.log.join("\n"), /connection_slots_exhausted/);
  }));

Deno.test("pgraft lowers authentication_timeout from PostgreSQL's minute to ten seconds", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("short");

    assertEquals(await instance.query("show authentication_timeout"), [{ authentication_timeout: "10s" }]);
  }));

Deno.test("the user can set authentication_timeout", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("long", { parameters: new Map([["authentication_timeout", "45s"]]) });

    assertEquals(await instance.query("show authentication_timeout"), [{ authentication_timeout: "45s" }]);
  }));

// checkLogin() logs in as an unprivileged role, to prove that the server admits clients.
Deno.test("checkLogin() passes despite a connection limit on the database postgres", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.initialized("limited");
    await instance.files.render({ ...STANDALONE, hba: "open" });
    await instance.start();
    await instance.promote({ timeoutMs: LIMIT_MS });
    await instance.query("alter database postgres connection limit 0");
    const password = await instance.logins.resetLoginCheckRole();

    const result = await instance.logins.checkLogin(password);

    assertEquals(result, { kind: "ok" });
  }));
