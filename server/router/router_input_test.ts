// Tests a real router with clients that misuse the protocol before they log in. It counts them as `bad_startup`. The
// servers are fakes, and node 1 is the primary. On a connection, `take(n)` reads n bytes, and `rest()` reads until it
// is closed.
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { writeAll } from "../../base/mod.ts";
import { GSS_REQUEST } from "../../pg/protocol/mod.ts";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { TlsRecords } from "../../tests/kits/certificates/tls_client.ts";
import { until } from "../../tests/kits/nodes/until.ts";
import {
  fakeServerOf,
  HEALTHY_CLUSTER,
  NEVER_MS,
  NO_TIMEOUTS,
  openRouterFixture,
  protocolMessage,
  startTestRouter,
  startupPacket,
  TLS_REQUEST_PACKET,
} from "../../tests/kits/server/router/router_kit.ts";
import { routedMember, routedState } from "../../tests/kits/server/router/routes_kit.ts";

/** More than the router's limit and the kernel's buffers together: 8 MB. */
const MAX_KEY_UPDATES = 300_000;
const KEY_UPDATES_PER_WRITE = 1000;

const PROTOCOL_VIOLATION = "08P01";

/** Starts a router that terminates TLS, with a new certificate in `directory`. */
async function startTlsRouter(directory: string): ReturnType<typeof startTestRouter> {
  const authority = await makeAuthority(directory);
  const certificates = { ...await authority.issue("router"), ca: authority.ca };
  const { phase, grant, seen } = HEALTHY_CLUSTER;
  const cluster = {
    electionTimeoutMs: () => NEVER_MS,
    state: () => routedState(phase, grant, [routedMember(1)]),
    observations: () => seen,
    confirm: () => Promise.resolve(),
  };
  const hbaRules = "";
  return await startTestRouter({ ...NO_TIMEOUTS, tls: "terminate" }, hbaRules, cluster, certificates);
}

async function streamKeyUpdates(conn: Deno.Conn, tls: TlsRecords): Promise<void> {
  for (let sent = 0; sent < MAX_KEY_UPDATES; sent += KEY_UPDATES_PER_WRITE) {
    await writeAll(conn, tls.keyUpdates(KEY_UPDATES_PER_WRITE));
  }
}

Deno.test("a client that streams TLS KeyUpdate messages instead of logging in is disconnected", () =>
  withCertificates(async (directory) => {
    await using router = await startTlsRouter(directory);
    using conn = await Deno.connect({ hostname: "127.0.0.1", port: router.ports.read_write ?? 0 });
    await writeAll(conn, TLS_REQUEST_PACKET);
    await conn.read(new Uint8Array(1)); // The router agrees with "S".
    using tls = new TlsRecords();
    await tls.handshake(conn);

    // A write fails once the router has closed the connection.
    await assertRejects(() => streamKeyUpdates(conn, tls));

    await until(async () => {
      const { refused } = await router.stats();
      return refused.bad_startup === 1 ? refused : null;
    }, { what: "the refusal is counted" });
  }));

Deno.test("a client cannot open server connections by asking for each encryption in turn", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const primary = fakeServerOf(fixture, 1);
  const client = await fixture.dial();
  // The server declines TLS ("N"), and the router declines GSS.
  await client.send(TLS_REQUEST_PACKET);
  const server = await primary.next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("N");
  await client.take(1);
  await client.send(startupPacket(GSS_REQUEST));
  await client.take(1);

  // The router allows two requests, which is enough for each kind.
  await client.send(TLS_REQUEST_PACKET);

  // The router either refuses the client, or wrongly opens a second connection.
  const { refused } = await fixture.until(({ refused }) => Boolean(refused.bad_startup) || primary.count() > 1);
  assertEquals(refused.bad_startup, 1);
  assertStringIncludes(await client.rest(), PROTOCOL_VIOLATION);
});

Deno.test("a client that sends Terminate instead of a startup packet gets no error", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.dial();

  await client.send(protocolMessage("X", ""));

  assertEquals(await client.rest(), "");
  assertEquals((await fixture.router.stats()).refused.bad_startup, 1);
});
