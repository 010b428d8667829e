// Tests how a real router enforces pg_hba.conf, in front of fake PostgreSQL servers, of which node 1 is the primary. A
// server's `next()` accepts a connection, and `session()` also completes its login without asking for a password. On a
// connection, `take(n)` reads n bytes, and `rest()` reads until it is closed. The default user is "u". The
// router connects to the servers from 127.0.0.1, and "postgres" is the superuser.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { connect } from "node:net";
import { GSS_REQUEST, PG_PROTOCOL_VERSION } from "../../pg/protocol/mod.ts";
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

// SQLSTATEs, as the field C of an ErrorResponse.
const INVALID_AUTHORIZATION = "C28000";
const PROTOCOL_VIOLATION = "C08P01";

/** The response that declines a request for encryption. */
const DECLINED = Uint8Array.of("N".charCodeAt(0));
const REMOTE = "10.9.9.9";
/** A test can connect from this address, but no interface has it, so the router takes it for another machine's. */
const OUTSIDER = "127.0.0.9";

/** The PROXY protocol's header, version 2, for a client at an IPv4 address. */
function proxyHeader(address: string): Uint8Array {
  const signature = new TextEncoder().encode("\r\n\r\n\0\r\nQUIT\n");
  const proxyCommandOverTcp4 = [0x21, 0x11];
  const destinationAndPorts = [127, 0, 0, 1, 16, 0, 29, 8]; // Arbitrary.
  const body = [...address.split(".").map(Number), ...destinationAndPorts];
  return Uint8Array.of(...signature, ...proxyCommandOverTcp4, 0, body.length, ...body);
}

/** Connects like a load balancer that forwards a client at `address`. */
async function dialFrom(fixture: RouterFixture, address: string): Promise<TestConnection> {
  const client = await fixture.dial();
  await client.send(proxyHeader(address));
  return client;
}

async function loginFrom(fixture: RouterFixture, address: string, packet = startupPacket()): Promise<TestConnection> {
  const client = await dialFrom(fixture, address);
  await client.send(packet);
  return client;
}

/** Lets the primary complete a login, and waits until the client has received that. */
async function assertAdmitted(fixture: RouterFixture, client: TestConnection): Promise<void> {
  await fakeServerOf(fixture, 1).session();
  await client.take(GREETING_BYTES);
}

/** The router connects to the primary before it checks a client. This asserts that it has then sent nothing. */
async function assertPrimaryGotNothing(fixture: RouterFixture): Promise<void> {
  const server = await fakeServerOf(fixture, 1).next();
  assertEquals(await server.rest(), "");
}

/** Waits until the router has either refused a startup packet or connected to the primary. */
async function untilStartupIsHandled(fixture: RouterFixture): Promise<void> {
  await fixture.until(({ refused }) => Boolean(refused.bad_startup) || fakeServerOf(fixture, 1).count() > 0);
}

/** Sends an SSLRequest, to which the primary agrees, and returns the response that the client gets. */
async function requestTls(fixture: RouterFixture, client: TestConnection): Promise<Uint8Array> {
  await client.send(TLS_REQUEST_PACKET);
  const server = await fakeServerOf(fixture, 1).next();
  await server.take(TLS_REQUEST_PACKET.length);
  await server.send("S");
  return await client.take(1);
}

/** The router's first response to bytes that really come from `localAddress`. */
async function answerTo(fixture: RouterFixture, localAddress: string, bytes: Uint8Array): Promise<string> {
  const socket = connect({ host: "127.0.0.1", port: fixture.router.ports.read_write ?? 0, localAddress });
  try {
    const response = Promise.withResolvers<string>();
    socket.on("data", (answer) => response.resolve(answer.toString()));
    socket.write(bytes);
    return await response.promise;
  } finally {
    socket.destroy();
  }
}

/** Starts a router with these pg_hba.conf rules. It expects PROXY headers, so a test can choose a client's address. */
function openBehindBalancer(...rules: string[]): Promise<RouterFixture> {
  return openRouterFixture({ proxyProtocol: true }, {}, rules.join("\n"));
}

const LOCAL_RULE = "host all all 127.0.0.1/32 trust";
const PASSWORD_RULE = "host all all all scram-sha-256";

Deno.test("a rule for local clients does not admit a remote client through a local router", async () => {
  await using fixture = await openBehindBalancer(LOCAL_RULE);

  const client = await loginFrom(fixture, REMOTE);

  const response = await client.rest();
  assertStringIncludes(response, INVALID_AUTHORIZATION);
  assertStringIncludes(response, 'no pg_hba.conf entry for host "10.9.9.9", user "u", database "u", no encryption');
  await assertPrimaryGotNothing(fixture);
  const { refused } = await fixture.router.stats();
  assertEquals(refused.not_allowed, 1);
});

Deno.test("a rule for local clients admits a local client after refusing a remote one", async () => {
  await using fixture = await openBehindBalancer(LOCAL_RULE);
  await loginFrom(fixture, REMOTE);
  await assertPrimaryGotNothing(fixture);

  const client = await loginFrom(fixture, "127.0.0.1");

  await assertAdmitted(fixture, client);
});

Deno.test("a rule for 127.0.0.1 does not admit another loopback address", async () => {
  await using fixture = await openRouterFixture({}, {}, LOCAL_RULE);

  const response = await answerTo(fixture, OUTSIDER, startupPacket());

  assertStringIncludes(response, 'no pg_hba.conf entry for host "127.0.0.9"');
});

Deno.test("a remote proxy can't claim that a client is local", async () => {
  await using fixture = await openBehindBalancer("host all all 127.0.0.0/8 trust");

  const response = await answerTo(fixture, OUTSIDER, proxyHeader("127.0.0.1"));

  assertStringIncludes(response, "header from a remote host specifies a local address");
});

Deno.test("TLS passthrough, which hides the user, is refused if any user is trusted from the router", async () => {
  await using fixture = await openBehindBalancer(
    "hostssl all monitor 127.0.0.0/8 trust",
    "hostssl all all all scram-sha-256",
  );
  const client = await dialFrom(fixture, REMOTE);

  // The router declines TLS, so that it can give its reason in plaintext.
  assertEquals(await requestTls(fixture, client), DECLINED);
  await client.send(startupPacket());

  assertStringIncludes(
    await client.rest(),
    `pg_hba.conf specifies scram-sha-256 for host "10.9.9.9", SSL encryption, ` +
      `but trust for the router's host "127.0.0.1"`,
  );
});

const SUPERUSER_ADDRESS = "10.9.9.8";
const SUPERUSER_RULE = `host all postgres ${SUPERUSER_ADDRESS}/32 scram-sha-256`;
const SUPERUSER_STARTUP = startupPacket(PG_PROTOCOL_VERSION, "user\0postgres\0\0");

Deno.test("a rule for all users does not admit the superuser from another machine", async () => {
  await using fixture = await openBehindBalancer(SUPERUSER_RULE, PASSWORD_RULE);

  // Only the second rule matches this address.
  const client = await loginFrom(fixture, REMOTE, SUPERUSER_STARTUP);

  assertStringIncludes(await client.rest(), INVALID_AUTHORIZATION);
});

Deno.test("a rule that names both the superuser and an address admits it from there", async () => {
  await using fixture = await openBehindBalancer(SUPERUSER_RULE, PASSWORD_RULE);

  await loginFrom(fixture, SUPERUSER_ADDRESS, SUPERUSER_STARTUP);

  const server = await fakeServerOf(fixture, 1).next();
  assertEquals(await server.take(SUPERUSER_STARTUP.length), SUPERUSER_STARTUP);
});

// PostgreSQL accepts both packets: it takes any last byte for the terminator, and remembers `replication=database`.
const AMBIGUOUS_STARTUPS = [
  { flaw: "a wrong terminator", parameters: "user\0postgres\0X" },
  { flaw: "two values for replication", parameters: "user\0u\0replication\0database\0replication\0true\0\0" },
];

for (const { flaw, parameters } of AMBIGUOUS_STARTUPS) {
  Deno.test(`a startup packet with ${flaw} reaches no server`, async () => {
    await using fixture = await openBehindBalancer(
      "host replication u all scram-sha-256",
      "host all postgres all scram-sha-256",
    );

    const client = await loginFrom(fixture, REMOTE, startupPacket(PG_PROTOCOL_VERSION, parameters));
    await untilStartupIsHandled(fixture);

    assertEquals(fakeServerOf(fixture, 1).count(), 0);
    assertStringIncludes(await client.rest(), PROTOCOL_VIOLATION);
  });
}

Deno.test("a login that is sent along with a request for TLS reaches no server", async () => {
  await using fixture = await openRouterFixture();
  const client = await fixture.dial();

  await client.send(Uint8Array.of(...TLS_REQUEST_PACKET, ...startupPacket()));
  await untilStartupIsHandled(fixture);

  assertEquals(fakeServerOf(fixture, 1).count(), 0);
  assertStringIncludes(await client.rest(), "unencrypted data after");
});

/**
 * Publishes versions of pg_hba.conf, numbered from 1, each with one rule. The primary reports that it has loaded the
 * version `loaded`. Returns why the router makes clients wait.
 */
async function publishRules(
  fixture: RouterFixture,
  { versions, loaded }: { versions: readonly string[]; loaded: number },
): Promise<string> {
  const { report, ...observation } = routedPrimaryReport(1, 1);
  fixture.know({
    seen: reportsByMember([1, { ...observation, report: report && { ...report, hbaVersion: loaded } }]),
    configs: versions.map((rule, index) => ({
      version: index + 1,
      hba: [{ name: "a", rule }],
      parameters: {},
      cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
      author: "",
      comment: "",
      atMs: 0,
    })),
  });
  const { waiting_reason } = await fixture.router.stats();
  return waiting_reason ?? "";
}

Deno.test("a router enforces the newest rules before the server has loaded them", async () => {
  await using fixture = await openBehindBalancer("host all all all trust");
  // Version 1 admits a remote client, and version 2 does not.
  await publishRules(fixture, { versions: [PASSWORD_RULE, LOCAL_RULE], loaded: 1 });

  const client = await loginFrom(fixture, REMOTE);

  await assertPrimaryGotNothing(fixture);
  assertStringIncludes(await client.rest(), "no pg_hba.conf entry");
});

Deno.test("a router enforces older rules until the server has loaded the newest", async () => {
  await using fixture = await openBehindBalancer("host all all all trust");
  const versions = [LOCAL_RULE, PASSWORD_RULE];

  await publishRules(fixture, { versions, loaded: 1 });
  const early = await loginFrom(fixture, REMOTE);
  await assertPrimaryGotNothing(fixture);
  assertStringIncludes(await early.rest(), "no pg_hba.conf entry");

  await publishRules(fixture, { versions, loaded: 2 });
  const late = await loginFrom(fixture, REMOTE);
  await assertAdmitted(fixture, late);
});

Deno.test("a router makes clients wait while the server has rules that it does not know", async () => {
  await using fixture = await openBehindBalancer("host all all all trust");
  const versions = [LOCAL_RULE, PASSWORD_RULE];

  // The router knows only the versions 1 and 2.
  const waitingReason = await publishRules(fixture, { versions, loaded: 3 });
  assertStringIncludes(waitingReason, "has not received the pg_hba rules");

  await publishRules(fixture, { versions, loaded: 2 });
  const late = await loginFrom(fixture, REMOTE);
  await assertAdmitted(fixture, late);
});

Deno.test("a client that needs a password is refused if the server trusts the router, as behind NAT", async () => {
  await using fixture = await openBehindBalancer(PASSWORD_RULE);
  const client = await loginFrom(fixture, REMOTE);

  // The server completes the login without asking for a password.
  const server = await fakeServerOf(fixture, 1).session();

  assertStringIncludes(await client.rest(), ROUTER_ADDRESS_NOT_ALLOWED);
  assertEquals(await server.rest(), "");
});

Deno.test("a client that needs a password is refused if it sends a query with its startup packet", async () => {
  await using fixture = await openBehindBalancer(PASSWORD_RULE);
  const startupAndQuery = Uint8Array.of(...startupPacket(), ...protocolMessage("Q", "drop table t\0"));

  const client = await loginFrom(fixture, REMOTE, startupAndQuery);

  assertStringIncludes(await client.rest(), "before the password request");
});

// A server's requests for a password, with the authentication codes 5 and 10.
const MD5_REQUEST = protocolMessage("R", Uint8Array.of(0, 0, 0, 5));
const SASL_REQUEST = protocolMessage("R", Uint8Array.of(0, 0, 0, 10));
const MISMATCHED_REQUESTS = [
  { method: "gss", request: SASL_REQUEST },
  { method: "ldap", request: MD5_REQUEST },
  { method: "cert", request: SASL_REQUEST },
  { method: "md5 clientcert=verify-full", request: SASL_REQUEST },
];

for (const { method, request } of MISMATCHED_REQUESTS) {
  Deno.test(`a client whose rule is ${method} is refused if the server asks for a password instead`, async () => {
    await using fixture = await openBehindBalancer(`host all all all ${method}`);
    const client = await loginFrom(fixture, REMOTE);
    const server = await fakeServerOf(fixture, 1).next();

    await server.send(request);

    assertStringIncludes(await client.rest(), ROUTER_ADDRESS_NOT_ALLOWED);
  });
}

Deno.test("a router that must terminate TLS but has no certificate refuses an SSLRequest", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();

  assertEquals(await requestTls(fixture, client), DECLINED);
  await client.send(startupPacket());

  assertStringIncludes(await client.rest(), CANNOT_TERMINATE_TLS);
});

Deno.test("a router that must terminate TLS but has no certificate refuses a direct handshake", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();
  const handshakeRecordHeader = Uint8Array.of(0x16, 3, 1, 0, 0);

  await client.send(handshakeRecordHeader);

  assertStringIncludes(await client.rest(), CANNOT_TERMINATE_TLS);
});

Deno.test("a router that terminates TLS lets a client that asks for GSS encryption continue without", async () => {
  await using fixture = await openRouterFixture({ tls: "terminate" });
  const client = await fixture.dial();

  await client.send(startupPacket(GSS_REQUEST));
  assertEquals(await client.take(1), DECLINED);

  await client.send(startupPacket());
  await assertAdmitted(fixture, client);
});
