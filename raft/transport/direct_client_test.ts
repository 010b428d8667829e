import { assertEquals } from "@std/assert";

const PROGRAM = `
  const { createDirectClient } = await import(Deno.args[0]);
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, () => new Response("direct"));
  const response = await fetch("http://127.0.0.1:" + server.addr.port, { client: createDirectClient({}) });
  console.log(await response.text(), Deno.env.get("NO_PROXY"));
  Deno.exit();`;

Deno.test("createDirectClient() bypasses HTTP_PROXY, and leaves NO_PROXY unchanged", async () => {
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", PROGRAM, import.meta.resolve("./dialer.ts")],
    env: { HTTP_PROXY: "http://127.0.0.1:9", NO_PROXY: "other", no_proxy: "other" },
  }).output();
  assertEquals(new TextDecoder().decode(stdout), "direct other\n");
});
