import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import {
  connect,
  createEndlessBody,
  HOST,
  readAll,
  receivedText,
  untilListener,
  withHttpListener,
  writeToListener,
} from "../../tests/kits/server/http/listener_kit.ts";
import { openHttpListener } from "./http_listener.ts";
import { HTTP_LISTENER_LIMITS } from "./listener_limits.ts";

const hello = (): Response => new Response("hello");

Deno.test("a front passes requests on, and says where they come from", () =>
  withHttpListener(
    {},
    (_request, { remoteAddr }) =>
      new Response(`${remoteAddr.hostname} ${remoteAddr.port}`),
    async (httpListener) => {
      using conn = await connect(httpListener);
      const { localAddr } = conn;
      await writeToListener(conn, "GET / HTTP/1.0\r\n\r\n");
      assert(localAddr.transport === "tcp");
      assertMatch(
        await readAll(conn),
        new RegExp(`${HOST} ${localAddr.port}$`),
      );
    },
  ));

Deno.test("a header that comes byte by byte is cut, and meanwhile others are served", () =>
  withHttpListener(
    { firstRequestMs: 150 },
    hello,
    async (httpListener, url, client) => {
      using conn = await connect(httpListener);
      let isOver = false;
      const dripping = (async () => {
        await writeToListener(conn, "GET / HTTP/1.1\r\nx-drip: ");
        while (!isOver) {
          await writeToListener(conn, "a").catch(() => {});
          assertEquals(await receivedText(url, client), "hello");
        }
      })();
      assertEquals(await readAll(conn), "");
      isOver = true;
      await dripping;
      assertEquals(httpListener.stats().cuts.no_request, 1);
    },
  ));

Deno.test("a connection that brings no second request is let go, one with an answer under way is not", () => {
  const held = Promise.withResolvers<Response>();
  return withHttpListener(
    { idleMs: 100 },
    (request) => request.url.endsWith("/held") ? held.promise : hello(),
    async (httpListener, url, client) => {
      const answer = receivedText(`${url}held`, client);
      using conn = await connect(httpListener);
      await writeToListener(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET");
      assertMatch(await readAll(conn), /hello$/);
      assertEquals(httpListener.stats().cuts.idle, 1);
      held.resolve(new Response("late"));
      assertEquals(await answer, "late");
    },
  );
});

Deno.test("who never reads is cut, and no more waits for him than sockets hold", () => {
  const { answer, sentBytes, isCancelled } = createEndlessBody();
  return withHttpListener({ stallMs: 200 }, answer, async (httpListener) => {
    using conn = await connect(httpListener);
    await writeToListener(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    await untilListener("the stream is cancelled", isCancelled);
    assertEquals(httpListener.stats().cuts.stalled, 1);
    // Three sockets of some MB each, and what is under way between them.
    assert(sentBytes() < 64 << 20, `${sentBytes()} bytes were taken`);
  });
});

Deno.test("a crowd that asks nothing keeps nobody out", () =>
  withHttpListener({ maxConnections: 8 }, hello, async (httpListener, url) => {
    const crowd: Deno.Conn[] = [];
    try {
      for (let n = 0; n < 40; n++) crowd.push(await connect(httpListener));
      using client = Deno.createHttpClient({});
      assertEquals(await receivedText(url, client), "hello");
      assert(httpListener.stats().connections <= 8);
      assert(httpListener.stats().cuts.displaced >= 32);
    } finally {
      for (const conn of crowd) conn.close();
    }
  }));

Deno.test("the inner server answers nobody who goes around the front", () =>
  withHttpListener({}, hello, async (_front, url, client) => {
    let seen = 0;
    for await (const port of listeningPorts()) {
      if (url === `http://${HOST}:${port}/`) continue;
      seen += 1;
      const response = await fetch(`http://${HOST}:${port}/`, { client });
      assertEquals([response.status, await response.text()], [403, ""]);
    }
    assertEquals(seen, 1);
  }));

/** The ports of loopback at which this very process listens. */
async function* listeningPorts(): AsyncGenerator<number> {
  const own = new Set<string>();
  for await (const { name } of Deno.readDir("/proc/self/fd")) {
    const target = await Deno.readLink(`/proc/self/fd/${name}`).catch(() => "");
    own.add(/^socket:\[(\d+)\]$/.exec(target)?.[1] ?? "");
  }
  const table = await Deno.readTextFile("/proc/self/net/tcp");
  for (const line of table.split("\n").slice(1)) {
    const [, local = "", , state, , , , , , inode = ""] = line.trim().split(
      /\s+/,
    );
    if (state !== "0A" || !own.has(inode)) continue;
    yield parseInt(local.split(":")[1] ?? "", 16);
  }
}

Deno.test("shutdown lets what was answered go out whole, and takes nobody in", () => {
  const large = "x".repeat(4 << 20);
  return withHttpListener(
    {},
    () => new Response(large),
    async (httpListener, url, client) => {
      using conn = await connect(httpListener);
      await writeToListener(conn, "GET / HTTP/1.0\r\n\r\n");
      await untilListener(
        "the answer is under way",
        () => httpListener.stats().connections > 0,
      );
      const first = new Uint8Array(1024);
      const count = await conn.read(first) ?? 0;
      const ending = httpListener.shutdown();
      const text = await readAll(conn);
      await ending;
      assert(text.length + count > large.length);
      await assertRejects(() => receivedText(url, client));
    },
  );
});

Deno.test("a front says which port is taken", () =>
  withHttpListener({}, hello, async ({ address }) => {
    const { port } = address;
    await assertRejects(
      () =>
        openHttpListener({
          where: { host: HOST, port },
          handler: hello,
          limits: HTTP_LISTENER_LIMITS,
          clock: systemClock(),
          tls: null,
          clearToo: false,
          onTlsFailure: () => {},
        }),
      Error,
      `Can't listen at ${HOST}:${port}`,
    );
  }));
