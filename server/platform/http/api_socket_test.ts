// Tests the Unix socket on which the API is served to local clients.
import { assertEquals, assertRejects } from "@std/assert";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { serveSocket } from "./api_socket.ts";

const { api: DEFAULT_API } = await configFrom({ args: MINIMAL_ARGS });

/** Serves the socket as node 3, optionally shared with a group. */
function serve(socket: string, { group = null }: { group?: string | null } = {}): ReturnType<typeof serveSocket> {
  const handler = (): Promise<Response> => Promise.resolve(Response.json({ id: 3, name: "node3" }));
  return serveSocket({ api: { ...DEFAULT_API, socket, socketGroup: group } }, handler);
}

/** Runs a test with an unused path for the socket, in a temporary directory. */
async function withSocketPath(run: (socket: string, directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-socket-" });
  try {
    await run(`${directory}/api.sock`, directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** Runs a process that is killed while it listens, and so leaves its socket behind. */
async function leaveDeadSocket(socket: string): Promise<void> {
  const script = `Deno.serve({ path: ${JSON.stringify(socket)},
    onListen: () => Deno.kill(Deno.pid, "SIGKILL") }, () => new Response())`;
  await new Deno.Command(Deno.execPath(), { args: ["eval", script], stderr: "null" }).output();
  assertEquals((await Deno.lstat(socket)).isSocket, true);
}

async function ownGroupName(): Promise<string> {
  const { stdout } = await new Deno.Command("id", { args: ["-gn"] }).output();
  return new TextDecoder().decode(stdout).trim();
}

Deno.test("serveSocket() refuses the socket of a running node", () =>
  withSocketPath(async (socket) => {
    const running = await serve(socket);

    await assertRejects(() => serve(socket), Error, "pgraft on node 3 (node3) is already listening on socket");

    await running.close();
  }));

Deno.test("serveSocket() replaces the socket of a dead node", () =>
  withSocketPath(async (socket) => {
    await leaveDeadSocket(socket);

    const server = await serve(socket);

    await server.close();
  }));

Deno.test("serveSocket() does not replace a file that is not a socket", () =>
  withSocketPath(async (socket) => {
    await Deno.writeTextFile(socket, "somebody's");

    await assertRejects(() => serve(socket), Error, "which exists and is not a socket");

    assertEquals(await Deno.readTextFile(socket), "somebody's");
  }));

Deno.test("serveSocket() refuses a group that does not exist", () =>
  withSocketPath(async (socket) => {
    await assertRejects(() => serve(socket, { group: "no-such-group" }), Error, "group does not exist");
  }));

Deno.test("serveSocket() refuses a group that cannot enter the directory", () =>
  withSocketPath(async (socket, directory) => {
    const group = await ownGroupName();
    await Deno.chmod(directory, 0o700);

    await assertRejects(() => serve(socket, { group }), Error, "cannot access directory");
  }));

Deno.test("serveSocket() shares the socket with a group that can enter the directory", () =>
  withSocketPath(async (socket, directory) => {
    await Deno.chmod(directory, 0o710);

    const server = await serve(socket, { group: await ownGroupName() });
    const { mode, gid } = await Deno.lstat(socket);
    await server.close();

    assertEquals((mode ?? 0) & 0o777, 0o660);
    assertEquals(gid, Deno.gid());
  }));
