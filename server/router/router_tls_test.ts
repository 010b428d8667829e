/**
 * Tests the TLS connections from a router to PostgreSQL. The fake server is a relay that accepts PostgreSQL's
 * SSLRequest, and then pipes the connection to a plain TLS server. Node 1 is the primary, and node 2 a standby.
 *
 * The server's certificate is always from a CA that the router trusts, but it never offers channel binding. So every
 * login fails, and `loginError()` shows how far it has got.
 *
 * @module
 */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import net from "node:net";
import tls from "node:tls";
import type { ClusterPhase } from "../../pg/cluster/mod.ts";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { until } from "../../tests/kits/nodes/until.ts";
import { openTestSession, OVER_TLS } from "../../tests/kits/postgres/session_kit.ts";
import {
  HEALTHY_CLUSTER,
  NEVER_MS,
  NO_TIMEOUTS,
  protocolMessage,
  startTestRouter,
  TEST_ROUTER_SETTINGS,
} from "../../tests/kits/server/router/router_kit.ts";
import { routedMember, routedState } from "../../tests/kits/server/router/routes_kit.ts";
import { ROUTER } from "../../tests/wording/patterns/router.ts";
import type { TargetCheck } from "./data_path/questions.ts";
import type { Router } from "./router.ts";

/** Subject alternative names for the certificate of a server, which the router reaches at 127.0.0.1. */
const MATCHING_NAME = "IP:127.0.0.1";
const UNRELATED_NAME = "DNS:unrelated.example";
/** An AuthenticationSASL message that lacks SCRAM-SHA-256-PLUS, the mechanism with channel binding. */
const OFFER_WITHOUT_BINDING = protocolMessage("R", "\0\0\0\x0aSCRAM-SHA-256\0\0");
const SSL_ACCEPTED = "S";

type Authority = Awaited<ReturnType<typeof makeAuthority>>;

Deno.test("a router refuses a server that has a trusted certificate for another host name", async () => {
  const error = await loginError({ certificateName: UNRELATED_NAME });

  assertStringIncludes(error, "certificate verify failed");
});

Deno.test("a router refuses a server that does not offer channel binding", async () => {
  const error = await loginError({ certificateName: MATCHING_NAME });

  assertStringIncludes(error, "did not offer channel binding");
});

Deno.test("a client that is still being connected when a switchover begins waits for the next primary", async () => {
  const error = await loginError({ certificateName: MATCHING_NAME, isOvertakenBySwitchover: true });

  // The wait has timed out. Had the login gone on, it would have failed for lack of channel binding.
  assertStringIncludes(error, ROUTER.noPrimary);
});

Deno.test("a switchover's dry run connects to a standby whose certificate names its host", async () => {
  const checks = await checkStandby({ certificateName: MATCHING_NAME });

  assertEquals(checks, [{ member: 2, result: "connected" }]);
});

Deno.test("a switchover's dry run reports a standby whose certificate names another host", async () => {
  const checks = await checkStandby({ certificateName: UNRELATED_NAME });

  // The result names the step that has failed.
  assertEquals(checks, [{ member: 2, result: "tls" }]);
});

/** Listens on a free port until `stack` is disposed, and returns the port. */
async function listen(stack: AsyncDisposableStack, server: net.Server): Promise<number> {
  server.on("connection", (socket) => stack.defer(() => void socket.destroy()));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  stack.defer(() => void server.close());
  return (server.address() as net.AddressInfo).port;
}

interface ServerOptions {
  readonly certificateName: string;
  /** Runs when an SSLRequest has arrived. The server agrees to TLS afterwards. */
  readonly beforeTls?: () => Promise<void>;
}

/** Starts a fake server with a trusted certificate, which offers a login without channel binding. Returns its port. */
async function startServer(
  stack: AsyncDisposableStack,
  authority: Authority,
  { certificateName, beforeTls }: ServerOptions,
): Promise<number> {
  const files = await authority.issue("server", { names: certificateName });
  const tlsServer = tls.createServer({
    cert: await Deno.readTextFile(files.cert),
    key: await Deno.readTextFile(files.key),
  }, (socket) => socket.on("error", () => {}).on("data", () => socket.write(OFFER_WITHOUT_BINDING)));
  const tlsPort = await listen(stack, tlsServer);

  const relay = net.createServer((socket) => {
    socket.on("error", () => {}).once("data", async () => {
      await beforeTls?.();
      socket.write(SSL_ACCEPTED);
      socket.pipe(net.connect(tlsPort, "127.0.0.1").on("error", () => {})).pipe(socket);
    });
  });
  return await listen(stack, relay);
}

/** Starts a router that trusts the authority, for a healthy cluster of these members. */
async function startRouter(
  authority: Authority,
  settings: Parameters<typeof startTestRouter>[0],
  members: ReturnType<typeof routedMember>[],
  phase: () => ClusterPhase = () => HEALTHY_CLUSTER.phase,
): Promise<Router> {
  return await startTestRouter(
    settings,
    "",
    {
      electionTimeoutMs: () => NEVER_MS,
      state: () => routedState(phase(), HEALTHY_CLUSTER.grant, members),
      observations: () => HEALTHY_CLUSTER.seen,
      confirm: () => Promise.resolve(),
    },
    { ...await authority.issue("router"), ca: authority.ca },
  );
}

interface LoginOptions {
  /** The name in the primary's certificate. */
  readonly certificateName: string;
  /** Whether a switchover holds all sessions just before the primary agrees to TLS. */
  readonly isOvertakenBySwitchover?: boolean;
}

/** Tries to log in to the fake primary through a router, and returns the client's error message. */
function loginError({ certificateName, isOvertakenBySwitchover }: LoginOptions): Promise<string> {
  return withCertificates(async (directory) => {
    await using stack = new AsyncDisposableStack();
    const authority = await makeAuthority(directory);
    let settings = { ...TEST_ROUTER_SETTINGS, ...NO_TIMEOUTS, tls: "terminate" as const };
    let { phase } = HEALTHY_CLUSTER;

    const beforeTls = async (): Promise<void> => {
      if (isOvertakenBySwitchover) {
        phase = { kind: "open", epoch: 1, switchover: { number: 0, target: 2 } };
        router.refreshRoutes();
        await until(() => router.report()?.stop && router.report()?.stage === "held" || null, { what: "the hold" });
      }
      // The client may time out only now that an attempt has reached the server.
      settings = { ...settings, waitTimeoutMs: 1 };
      router.refreshRoutes();
    };
    const port = await startServer(stack, authority, { certificateName, beforeTls });
    const members = [routedMember(1, { port }), routedMember(2)];
    await using router: Router = await startRouter(authority, () => settings, members, () => phase);

    const error = await assertRejects(() => openTestSession(router.ports.read_write ?? 0, OVER_TLS), Error);
    return error.message;
  });
}

/** Asks a router whether it can connect to the fake standby, as the dry run of a switchover does. */
function checkStandby({ certificateName }: ServerOptions): Promise<readonly TargetCheck[] | undefined> {
  return withCertificates(async (directory) => {
    await using stack = new AsyncDisposableStack();
    const authority = await makeAuthority(directory);
    const port = await startServer(stack, authority, { certificateName });
    const members = [routedMember(1), routedMember(2, { port })];
    await using router = await startRouter(authority, { ...NO_TIMEOUTS, tls: "terminate" }, members);

    const { checks } = await router.query({ kind: "survey", targets: [2] });
    return checks;
  });
}
