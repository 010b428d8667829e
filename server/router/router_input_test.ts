// Tests the router with clients that misuse the protocol before they log in.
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

Deno.test("a client that streams TLS KeyUpdate messages instead of logging in is disconnected", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const { phase, grant, seen } = HEALTHY_CLUSTER;
    await using router = await startTestRouter({ ...NO_TIMEOUTS, tls: "terminate" }, "", {
      electionTimeoutMs: () => NEVER_MS,
      state: () => routedState(phase, grant, [routedMember(1)]),
      observations: () => seen,
      confirm: () => Promise.resolve(),
    }, { ...await authority.issue("router"), ca: authority.ca });

    using conn = await Deno.connect({ hostname: "127.0.0.1", port: router.ports.read_write ?? 0 });
    await writeAll(conn, TLS_REQUEST_PACKET);
    await conn.read(new Uint8Array(1));
    using tls = new TlsRecords();
    await tls.handshake(conn);

    await assertRejects(async () => {
      for (let sent = 0; sent < MAX_KEY_UPDATES; sent += KEY_UPDATES_PER_WRITE) {
        await writeAll(conn, tls.keyUpdates(KEY_UPDATES_PER_WRITE));
      }
    });
    await until(async () => (await router.stats()).refused.bad_startup === 1 || null, { what: "the refusal" });
  }));

Deno.test("a client cannot open server connections by asking for each encryption in turn", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("N");
  await client.take(1);
  await client.send(startupPacket(GSS_REQUEST));
  await client.take(1);

  await client.send(TLS_REQUEST_PACKET);
  const { refused } = await fixture.until(({ refused }) =>
    (refused.bad_startup ?? 0) + fakeServerOf(fixture, 1).count() > 1
  );
  assertEquals(refused.bad_startup, 1);
  assertStringIncludes(await client.rest(), "08P01");
});

Deno.test("a client that sends Terminate instead of a startup packet gets no error", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.dial();

  await client.send(protocolMessage("X", ""));

  assertEquals(await client.rest(), "");
  assertEquals((await fixture.router.stats()).refused.bad_startup, 1);
});
