// Tests the router's access control against fake PostgreSQL servers. `take(n)` reads n bytes from a connection, and
// `rest()` reads until it is closed.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { connect } from "node:net";
import { bytesOfRawText, GSS_REQUEST, rawInteger } from "../../pg/protocol/mod.ts";
import {
  fakeServerOf,
  GREETING_BYTES,
  openRouterFixture,
  protocolMessage,
  type RouterFixture,
  startupPacket,
  type TestConnection,
  TLS_REQUEST_PACKET,
} from "../../tests/kits/server/router/router_kit.ts";
import { reportsByMember, routedPrimaryReport } from "../../tests/kits/server/router/routes_kit.ts";

const CANNOT_TERMINATE_TLS = "the router cannot terminate TLS";
const ROUTER_ADDRESS_NOT_ALLOWED = "but not for the router's address as seen by the server";

const DECLINED = Uint8Array.of("N".charCodeAt(0));
const REMOTE_ADDRESS = [10, 9, 9, 9];

/** Connects like a load balancer that forwards a client at `address`. */
async function dialFrom(fixture: RouterFixture, address: readonly number[]): Promise<TestConnection> {
  const client = await fixture.dial();
  await client.send(proxyHeader(address));
  return client;
}

/** The PROXY protocol's header, version 2, for a client at an address of IPv4. */
function proxyHeader(address: readonly number[]): Uint8Array {
  const signature = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];
  const addressesAndPorts = [...address, 127, 0, 0, 1, 16, 0, 29, 8];
  return Uint8Array.of(...signature, 0x21, 0x11, 0, 12, ...addressesAndPorts);
}

/** The router's first response to bytes from 127.0.0.9, which no interface of this machine has. */
async function answerToOutsider(fixture: RouterFixture, bytes: Uint8Array): Promise<string> {
  const socket = connect({ host: "127.0.0.1", port: fixture.router.ports.read_write ?? 0, localAddress: "127.0.0.9" });
  try {
    const response = Promise.withResolvers<string>();
    socket.on("data", (answer) => response.resolve(answer.toString()));
    socket.write(bytes);
    return await response.promise;
  } finally {
    socket.destroy();
  }
}

function openBehindBalancer(hba: string): Promise<RouterFixture> {
  return openRouterFixture({ proxyProtocol: true }, {}, hba);
}

Deno.test("a rule for local clients admits no remote client through a router", async () => {
  await using fixture = await openBehindBalancer("host all all 127.0.0.1/32 trust");

  const outsider = await dialFrom(fixture, REMOTE_ADDRESS);
  await outsider.send(startupPacket());
  const response = await outsider.rest();
  assertStringIncludes(response, "C28000");
  assertStringIncludes(response, 'no pg_hba.conf entry for host "10.9.9.9", user "u", database "u", no encryption');

  // The server has seen no startup packet.
  assertEquals(await (await fakeServerOf(fixture, 1).next()).rest(), "");

  const local = await dialFrom(fixture, [127, 0, 0, 1]);
  await local.send(startupPacket());
  await fakeServerOf(fixture, 1).session();
  await local.take(GREETING_BYTES);
  const { refused } = await fixture.router.stats();
  assertEquals(refused.not_allowed, 1);
});

Deno.test("a rule for 127.0.0.1 does not admit another loopback address", async () => {
  await using fixture = await openRouterFixture({}, {}, "host all all 127.0.0.1/32 trust");
  assertStringIncludes(await answerToOutsider(fixture, startupPacket()), 'no pg_hba.conf entry for host "127.0.0.9"');
});

Deno.test("a remote proxy can't claim that a client is local", async () => {
  await using fixture = await openBehindBalancer("host all all 127.0.0.0/8 trust");
  const header = proxyHeader([127, 0, 0, 1]);

  assertStringIncludes(await answerToOutsider(fixture, header), "header from a remote host specifies a local address");
});

Deno.test("with TLS passthrough every login must get the same rule from both addresses", async () => {
  await using fixture = await openBehindBalancer(
    "hostssl all monitor 127.0.0.0/8 trust\nhostssl all all all scram-sha-256",
  );

  const outsider = await dialFrom(fixture, REMOTE_ADDRESS);
  await outsider.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  assertEquals(await outsider.take(1), DECLINED);

  await outsider.send(startupPacket());
  const response = await outsider.rest();
  assertStringIncludes(
    response,
    `pg_hba.conf specifies scram-sha-256 for host "10.9.9.9", SSL encryption, ` +
      `but trust for the router's host "127.0.0.1"`,
  );
});

Deno.test("a rule for all users does not admit the superuser from other machines", async () => {
  await using fixture = await openBehindBalancer(
    "host all postgres 10.9.9.8/32 scram-sha-256\nhost all all all scram-sha-256",
  );
  const login = async (lastOctet: number): Promise<TestConnection> => {
    const client = await dialFrom(fixture, [10, 9, 9, lastOctet]);
    await client.send(startupPacket(undefined, "user\0postgres\0\0"));
    return client;
  };
  assertStringIncludes(await (await login(9)).rest(), "C28000");

  await login(8);
  // The first server connection was opened for the refused client.
  await fakeServerOf(fixture, 1).next();
  const passed = await fakeServerOf(fixture, 1).next();
  await passed.take(startupPacket(undefined, "user\0postgres\0\0").length);
});

// PostgreSQL takes any last byte for the terminator, and does not forget an earlier `replication=database`.
for (const parameters of ["user\0postgres\0X", "user\0u\0replication\0database\0replication\0true\0\0"]) {
  Deno.test(`the startup packet ${JSON.stringify(parameters)} does not get past the rules`, async () => {
    await using fixture = await openBehindBalancer(
      "host replication u all scram-sha-256\nhost all postgres all scram-sha-256",
    );
    const client = await dialFrom(fixture, REMOTE_ADDRESS);

    await client.send(startupPacket(undefined, parameters));
    const server = fakeServerOf(fixture, 1);
    await fixture.until(({ refused }) => (refused.bad_startup ?? 0) + server.count() > 0);

    assertEquals(server.count(), 0);
    assertStringIncludes(await client.rest(), "C08P01");
  });
}

Deno.test("a router enforces the newest pg_hba rules, and older ones while the server still uses them", async () => {
  await using fixture = await openBehindBalancer("host all all all trust");
  const local = "host all all 127.0.0.1/32 trust";

  /** Publishes one version for each rule, with the server on `hbaVersion`. Returns why clients wait. */
  const configure = async (hbaVersion: number, ...rules: string[]): Promise<string> => {
    const { report, ...seen } = routedPrimaryReport(1, 1);
    fixture.know({
      seen: reportsByMember([1, { ...seen, report: report && { ...report, hbaVersion } }]),
      configs: rules.map((rule, index) => ({
        version: index + 1,
        parameters: {},
        cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
        hba: [{ name: "a", rule }],
        author: "",
        comment: "",
        atMs: 0,
      })),
    });
    return (await fixture.router.stats()).waiting_reason ?? "";
  };
  const login = async (): Promise<TestConnection> => {
    const client = await dialFrom(fixture, REMOTE_ADDRESS);
    await client.send(startupPacket());
    return client;
  };
  const password = "host all all all scram-sha-256";

  for (const rules of [[password, local], [local, password]]) {
    await configure(0);
    await configure(1, ...rules);
    const client = await login();
    assertEquals(await (await fakeServerOf(fixture, 1).next()).rest(), "");
    assertStringIncludes(await client.rest(), "no pg_hba.conf entry");
  }

  assertStringIncludes(await configure(3, local, password), "has not received the pg_hba rules");

  await configure(2, local, password);
  const client = await login();
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
});

Deno.test("a login that is sent along with a request for TLS reaches no server", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.dial();

  await client.send(Uint8Array.of(...TLS_REQUEST_PACKET, ...startupPacket()));
  const server = fakeServerOf(fixture, 1);
  await fixture.until(({ refused }) => (refused.bad_startup ?? 0) + server.count() > 0);

  assertEquals(server.count(), 0);
  assertStringIncludes(await client.rest(), "unencrypted data after");
});

Deno.test("a client that needs a password is refused if the server trusts the router, as behind NAT", async () => {
  await using fixture = await openBehindBalancer("host all all all scram-sha-256");
  const client = await dialFrom(fixture, REMOTE_ADDRESS);

  await client.send(startupPacket());
  const server = await fakeServerOf(fixture, 1).session();
  assertStringIncludes(await client.rest(), ROUTER_ADDRESS_NOT_ALLOWED);
  assertEquals(await server.rest(), "");

  const eager = await dialFrom(fixture, REMOTE_ADDRESS);
  await eager.send(Uint8Array.of(...startupPacket(), ...protocolMessage("Q", "drop table t\0")));
  assertStringIncludes(await eager.rest(), "before the password request");
});

// The authentication requests are SASL (10) and MD5 (5).
for (const [rule, request] of [["gss", 10], ["ldap", 5], ["cert", 10], ["md5 clientcert=verify-full", 10]] as const) {
  Deno.test(`a client whose rule is ${rule} is refused if the server asks for a password instead`, async () => {
    await using fixture = await openBehindBalancer(`host all all all ${rule}`);
    const client = await dialFrom(fixture, REMOTE_ADDRESS);

    await client.send(startupPacket());
    await (await fakeServerOf(fixture, 1).next()).send(protocolMessage("R", Uint8Array.of(0, 0, 0, request)));

    assertStringIncludes(await client.rest(), ROUTER_ADDRESS_NOT_ALLOWED);
  });
}

Deno.test("a router without a certificate rejects TLS instead of passing it through", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");

  assertEquals(await client.take(1), DECLINED);
  await client.send(startupPacket());
  assertStringIncludes(await client.rest(), CANNOT_TERMINATE_TLS);

  const direct = await fixture.dial();
  await direct.send(Uint8Array.of(0x16, 3, 1, 0, 0));
  assertStringIncludes(await direct.rest(), CANNOT_TERMINATE_TLS);
});

Deno.test("a router that terminates TLS declines GSS encryption", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();

  await client.send(bytesOfRawText(rawInteger(8) + rawInteger(GSS_REQUEST)));
  assertEquals(await client.take(1), DECLINED);

  await client.send(startupPacket());
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
});
