// Tests the router's TLS connections to a server. A relay accepts the SSLRequest, and then pipes the connection to a
// plain TLS server.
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
import type { Router } from "./router.ts";

const OFFER_WITHOUT_BINDING = protocolMessage("R", "\0\0\0\x0aSCRAM-SHA-256\0\0");

/** Listens on a free port until `stack` is disposed, and returns the port. */
async function listen(stack: AsyncDisposableStack, server: net.Server): Promise<number> {
  server.on("connection", (socket) => stack.defer(() => void socket.destroy()));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  stack.defer(() => void server.close());
  return (server.address() as net.AddressInfo).port;
}

interface TlsSetup {
  /** The names in the server's certificate. */
  readonly names: string;
  readonly phase?: () => ClusterPhase;
  /** The server agrees to TLS once this has resolved. */
  readonly beforeTls?: (router: Router) => Promise<void>;
}

/** Starts a router in front of a server that offers no channel binding. Returns the error of a login. */
function failedLogin({ names, phase = () => HEALTHY_CLUSTER.phase, beforeTls }: TlsSetup): Promise<string> {
  return withCertificates(async (directory) => {
    await using stack = new AsyncDisposableStack();
    const authority = await makeAuthority(directory);
    const files = await authority.issue("relay", { names });
    const server = tls.createServer({
      cert: await Deno.readTextFile(files.cert),
      key: await Deno.readTextFile(files.key),
    }, (socket) => socket.on("error", () => {}).on("data", () => socket.write(OFFER_WITHOUT_BINDING)));
    const serverPort = await listen(stack, server);

    let settings = { ...TEST_ROUTER_SETTINGS, ...NO_TIMEOUTS, tls: "terminate" as const };
    const relay = net.createServer((raw) => {
      raw.on("error", () => {}).once("data", async () => {
        await beforeTls?.(router);
        // The client may time out only now that an attempt has reached the server.
        settings = { ...settings, waitTimeoutMs: 1 };
        router.refreshRoutes();
        raw.write("S");
        raw.pipe(net.connect(serverPort, "127.0.0.1").on("error", () => {})).pipe(raw);
      });
    });
    const port = await listen(stack, relay);

    const { grant, seen } = HEALTHY_CLUSTER;
    await using router: Router = await startTestRouter(() => settings, "", {
      electionTimeoutMs: () => NEVER_MS,
      state: () => routedState(phase(), grant, [routedMember(1, { port }), routedMember(2)]),
      observations: () => seen,
      confirm: () => Promise.resolve(),
    }, { ...await authority.issue("router"), ca: authority.ca });
    return (await assertRejects(() => openTestSession(router.ports.read_write ?? 0, OVER_TLS), Error)).message;
  });
}

for (
  const [what, names, refusal] of [
    ["has a trusted certificate for another host name", "DNS:unrelated.example", "certificate verify failed"],
    ["does not offer channel binding", "IP:127.0.0.1", "did not offer channel binding"],
  ] as const
) {
  Deno.test(`the router refuses a server that ${what}`, async () => {
    assertStringIncludes(await failedLogin({ names }), refusal);
  });
}

Deno.test("a client that is still being connected when a switchover holds all sessions waits for the next primary", async () => {
  let { phase } = HEALTHY_CLUSTER;
  const beforeTls = async (router: Router): Promise<void> => {
    phase = { kind: "open", epoch: 1, switchover: { number: 0, target: 2 } };
    router.refreshRoutes();
    await until(() => router.report()?.stop && router.report()?.stage === "held" || null, { what: "the hold" });
  };
  const error = await failedLogin({ names: "IP:127.0.0.1", phase: () => phase, beforeTls });

  assertStringIncludes(error, ROUTER.noPrimary);
});

for (const [names, result] of [["IP:127.0.0.1", "connected"], ["DNS:unrelated.example", "tls"]] as const) {
  Deno.test(`a dry run's check of a target whose certificate names ${names} has the result "${result}"`, () =>
    withCertificates(async (directory) => {
      await using stack = new AsyncDisposableStack();
      const authority = await makeAuthority(directory);
      const files = await authority.issue("standby", { names });
      const server = tls.createServer({
        cert: await Deno.readTextFile(files.cert),
        key: await Deno.readTextFile(files.key),
      }, (socket) => socket.on("error", () => {}).resume());
      const serverPort = await listen(stack, server);

      const relay = net.createServer((raw) => {
        raw.on("error", () => {}).once("data", () => {
          raw.write("S");
          raw.pipe(net.connect(serverPort, "127.0.0.1").on("error", () => {})).pipe(raw);
        });
      });

      const members = [routedMember(1), routedMember(2, { port: await listen(stack, relay) })];
      const { phase, grant, seen } = HEALTHY_CLUSTER;
      await using router = await startTestRouter({ ...NO_TIMEOUTS, tls: "terminate" }, "", {
        electionTimeoutMs: () => NEVER_MS,
        state: () => routedState(phase, grant, members),
        observations: () => seen,
        confirm: () => Promise.resolve(),
      }, { ...await authority.issue("router"), ca: authority.ca });

      const { checks } = await router.query({ kind: "survey", targets: [2] });

      assertEquals(checks, [{ member: 2, result }]);
    }));
}
