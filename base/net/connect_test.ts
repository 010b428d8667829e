import { assertEquals } from "@std/assert";
import { probePort } from "./connect.ts";

Deno.test("probePort() distinguishes a refused connection, a listener and no answer", async () => {
  const { signal } = new AbortController();
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const address = { host: "127.0.0.1", port: listener.addr.port };
  assertEquals((await probePort(address, signal)).kind, "listening");

  listener.close();
  assertEquals((await probePort(address, signal)).kind, "refused");

  const aborted = AbortSignal.abort();
  assertEquals((await probePort(address, aborted)).kind, "unknown");
});
