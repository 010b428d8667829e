import { assertEquals } from "@std/assert";
import { probePort } from "./connect.ts";

const HOST = "127.0.0.1";
const NEVER_ABORTED = new AbortController().signal;

/** Returns a port on which nothing listens. */
function closedPort(): number {
  using listener = Deno.listen({ hostname: HOST, port: 0 });
  return listener.addr.port;
}

Deno.test("probePort() reports a port that has a listener", async () => {
  using listener = Deno.listen({ hostname: HOST, port: 0 });

  const result = await probePort({ host: HOST, port: listener.addr.port }, NEVER_ABORTED);

  assertEquals(result.kind, "listening");
});

Deno.test("probePort() reports a refused connection", async () => {
  const result = await probePort({ host: HOST, port: closedPort() }, NEVER_ABORTED);

  assertEquals(result.kind, "refused");
});

Deno.test("probePort() draws no conclusion from an aborted attempt", async () => {
  const result = await probePort({ host: HOST, port: closedPort() }, AbortSignal.abort());

  assertEquals(result.kind, "unknown");
});
