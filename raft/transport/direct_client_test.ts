// Raft's traffic must never go through an HTTP proxy that the environment configures. Each test runs in a process of
// its own, so that it can have its own environment.

import { assertEquals } from "@std/assert";

/** Nothing listens at the proxy's port, and localhost is not exempt from it. */
const PROXY_ENVIRONMENT = { HTTP_PROXY: "http://127.0.0.1:9", NO_PROXY: "other", no_proxy: "other" };

/** Runs a program in which `client` is a direct client, and returns what it prints. */
async function outputOf(statements: string): Promise<string> {
  const program = `
    import { createDirectClient } from "${import.meta.resolve("./dialer.ts")}";
    const client = createDirectClient({});
    ${statements}
    Deno.exit();`;
  const command = new Deno.Command(Deno.execPath(), { args: ["eval", program], env: PROXY_ENVIRONMENT });
  const { stdout } = await command.output();
  return new TextDecoder().decode(stdout);
}

Deno.test("createDirectClient() bypasses HTTP_PROXY", async () => {
  const output = await outputOf(`
    const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, () => new Response("direct"));
    const response = await fetch("http://127.0.0.1:" + server.addr.port, { client });
    console.log(await response.text());`);

  assertEquals(output, "direct\n");
});

Deno.test("createDirectClient() leaves NO_PROXY unchanged", async () => {
  const output = await outputOf(`console.log(Deno.env.get("NO_PROXY"));`);

  assertEquals(output, "other\n");
});
