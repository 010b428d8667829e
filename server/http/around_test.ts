import { assert, assertEquals, assertMatch } from "@std/assert";
import net from "node:net";
import {
  connect,
  HOST,
  untilListener,
  withHttpListener,
  writeToListener,
} from "../../tests/kits/server/http/listener_kit.ts";

/** An established connection of this process with itself, by its ports. */
interface Inner {
  readonly from: number;
  readonly to: number;
}

function ownSockets(): Set<string> {
  const found = new Set<string>();
  for (const { name } of Deno.readDirSync("/proc/self/fd")) {
    try {
      const inode = /^socket:\[(\d+)\]$/.exec(
        Deno.readLinkSync(`/proc/self/fd/${name}`),
      )?.[1];
      if (inode !== undefined) found.add(inode);
    } catch {
      // It was the list itself.
    }
  }
  return found;
}

/** What every user of a machine reads in there. */
function innerConnections(outer: number): Inner[] {
  const own = ownSockets();
  const rows = Deno.readTextFileSync("/proc/net/tcp").split("\n").slice(1)
    .map((line) => line.trim().split(/\s+/));
  return rows.flatMap(([, local = "", remote = "", state, , , , , , inode]) => {
    const [from = 0, to = 0] = [local, remote].map((one) =>
      parseInt(one.split(":")[1] ?? "", 16)
    );
    const isInner = state === "01" && own.has(inode ?? "") &&
      from !== outer && to !== outer;
    return isInner ? [{ from, to }] : [];
  });
}

/** Asks a port from another address of this machine, under a port that was chosen. */
function askFrom(host: string, port: number, to: number): Promise<string> {
  const { promise, resolve } = Promise.withResolvers<string>();
  let text = "";
  const socket = net.connect(
    {
      host: HOST,
      port: to,
      localAddress: host,
      localPort: port,
    },
    () =>
      socket.write("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"),
  );
  socket.on("data", (chunk: Uint8Array) => {
    text += new TextDecoder().decode(chunk);
  });
  socket.on("error", () => {});
  socket.on("close", () => resolve(text));
  return promise;
}

Deno.test("nobody gets around the front from another address under the port of somebody who is in", () =>
  withHttpListener({}, () => new Response("inside"), async (httpListener) => {
    using conn = await connect(httpListener);
    await writeToListener(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    const buffer = new Uint8Array(4096);
    const count = await conn.read(buffer);
    assertMatch(
      new TextDecoder().decode(buffer.subarray(0, count ?? 0)),
      /inside$/,
    );
    const outer = httpListener.address.port;
    await untilListener(
      "it is passed on",
      () => innerConnections(outer).length > 0,
    );
    const answers: string[] = [];
    for (const { from, to } of innerConnections(outer)) {
      answers.push(await askFrom("127.0.0.2", from, to));
    }
    // One end of it is the inner server; at the other one nobody listens.
    assert(answers.some((text) => text.startsWith("HTTP/1.1 403")));
    assertEquals(answers.filter((text) => text.includes("inside")), []);
  }));
