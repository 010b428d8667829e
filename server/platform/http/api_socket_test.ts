// Tests the Unix socket on which the API is served to local clients.
import { assertEquals, assertRejects } from "@std/assert";
import { serveSocket } from "./api_socket.ts";

function configOf(socket: string, socketGroup: string | null): { api: Parameters<typeof serveSocket>[0]["api"] } {
  const none = {
    tokenFile: null,
    routeTokenFile: null,
    uiUrl: null,
    autoTls: false,
    tlsCert: null,
    tlsKey: null,
    tlsCa: null,
  };
  const address = { host: "127.0.0.1", port: 8008 };
  return {
    api: {
      ...none,
      listen: address,
      advertise: address,
      socket,
      socketGroup,
      metricsEnabled: true,
      metricsNeedToken: false,
      metricsAliases: "none",
      openPatroniStatus: false,
      tlsVerifyClients: false,
    },
  };
}

/** Responds like node 3. */
const handler = (): Promise<Response> => Promise.resolve(Response.json({ id: 3, name: "node3" }));

async function withDirectory(run: (path: string) => Promise<void>): Promise<void> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-socket-" });
  try {
    await run(path);
  } finally {
    await Deno.remove(path, { recursive: true });
  }
}

Deno.test("serveSocket() refuses the socket of a running node, and replaces that of a dead one", () =>
  withDirectory(async (directory) => {
    const config = configOf(`${directory}/api.sock`, null);
    const first = await serveSocket(config, handler);
    await assertRejects(
      () => serveSocket(config, handler),
      Error,
      "pgraft on node 3 (node3) is already listening on socket",
    );
    await first.close();

    // A process that is killed leaves its socket behind.
    const killed = new Deno.Command(Deno.execPath(), {
      args: [
        "eval",
        `Deno.serve({ path: ${JSON.stringify(config.api.socket)},
          onListen: () => Deno.kill(Deno.pid, "SIGKILL") }, () => new Response())`,
      ],
      stderr: "null",
    });
    await killed.output();
    assertEquals((await Deno.lstat(config.api.socket)).isSocket, true);

    const second = await serveSocket(config, handler);
    await second.close();
  }));

Deno.test("serveSocket() does not replace a file that is not a socket", () =>
  withDirectory(async (directory) => {
    const path = `${directory}/api.sock`;
    await Deno.writeTextFile(path, "somebody's");

    await assertRejects(() => serveSocket(configOf(path, null), handler), Error, "which exists and is not a socket");
    assertEquals(await Deno.readTextFile(path), "somebody's");
  }));

Deno.test("serveSocket() grants a group access only if it exists and can enter the directory", () =>
  withDirectory(async (directory) => {
    const config = configOf(`${directory}/api.sock`, "no-such-group");
    await assertRejects(() => serveSocket(config, handler), Error, "group does not exist");

    const gid = Deno.gid() ?? 0;
    const { stdout } = await new Deno.Command("id", { args: ["-gn"] }).output();
    const ownGroup = new TextDecoder().decode(stdout).trim();
    const shared = configOf(config.api.socket, ownGroup);
    await Deno.chmod(directory, 0o700);
    await assertRejects(() => serveSocket(shared, handler), Error, "cannot access directory");

    await Deno.chmod(directory, 0o710);
    const server = await serveSocket(shared, handler);
    const stat = await Deno.lstat(shared.api.socket);
    assertEquals([(stat.mode ?? 0) & 0o777, stat.gid], [0o660, gid]);

    await server.close();
  }));
