import { assertRejects } from "@std/assert";
import net from "node:net";
import tls from "node:tls";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { openTestSession, OVER_TLS } from "../../tests/kits/postgres/session_kit.ts";
import { HEALTHY_CLUSTER, protocolMessage, startTestRouter } from "../../tests/kits/server/router/router_kit.ts";
import { routedMember, routedState } from "../../tests/kits/server/router/routes_kit.ts";

const OFFER_WITHOUT_BINDING = protocolMessage("R", "\0\0\0\x0aSCRAM-SHA-256\0\0");

async function listen(stack: AsyncDisposableStack, server: net.Server): Promise<number> {
  server.on("connection", (socket) => stack.defer(() => void socket.destroy()));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  stack.defer(() => void server.close());
  return (server.address() as net.AddressInfo).port;
}

for (
  const [what, names, refusal] of [
    ["has a certificate of the authority for another name", "DNS:unrelated.example", "certificate verify failed"],
    ["leaves channel binding out of its offer", "IP:127.0.0.1", "offers no channel binding"],
  ] as const
) {
  Deno.test(`the router refuses a server that ${what}`, () =>
    withCertificates(async (directory) => {
      await using stack = new AsyncDisposableStack();
      const authority = await makeAuthority(directory);
      const files = await authority.issue("relay", { names });
      const server = tls.createServer({
        cert: await Deno.readTextFile(files.cert),
        key: await Deno.readTextFile(files.key),
      }, (socket) => socket.on("error", () => {}).on("data", () => socket.write(OFFER_WITHOUT_BINDING)));
      const serverPort = await listen(stack, server);
      const relay = net.createServer((raw) => {
        raw.on("error", () => {}).once("data", () => {
          raw.write("S");
          raw.pipe(net.connect(serverPort, "127.0.0.1").on("error", () => {})).pipe(raw);
        });
      });
      const port = await listen(stack, relay);
      const { phase, grant, seen } = HEALTHY_CLUSTER;
      const state = routedState(phase, grant, [routedMember(1, { port })]);
      const router = await startTestRouter({ waitTimeoutMs: 1000, tls: "terminate" }, "", {
        electionTimeoutMs: 300,
        state: () => state,
        observations: () => seen,
        confirm: () => Promise.resolve(),
      }, { ...await authority.issue("router"), ca: authority.ca });
      try {
        await assertRejects(() => openTestSession(router.ports.read_write ?? 0, OVER_TLS), Error, refusal);
      } finally {
        await router[Symbol.asyncDispose]();
      }
    }));
}
