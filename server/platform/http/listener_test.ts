// Tests the HTTP listener over real sockets. `withHttpListener()` takes changes to its limits, a handler, and the
// test.
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { systemClock, writeAll } from "../../../base/mod.ts";
import { waitFor } from "../../../tests/kits/base/wait.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { connect, HOST, readAll, withHttpListener } from "../../../tests/kits/server/http/listener_kit.ts";
import { HTTP_LISTENER_LIMITS } from "./connection_table.ts";
import { listenHttp1 } from "./http1.ts";

const cannotListenMessage = (address: string): string => `Could not listen on ${address}`;

async function receivedText(url: string, client: Deno.HttpClient): Promise<string> {
  return await (await fetch(url, { client })).text();
}

/** An endless response body that counts the bytes read from it. */
interface EndlessBody {
  answer(): Response;
  sentBytes(): number;
  isCancelled(): boolean;
}

function createEndlessBody(): EndlessBody {
  const chunk = new Uint8Array(65_536);
  let sentBytes = 0;
  let isCancelled = false;
  return {
    answer: () =>
      new Response(
        new ReadableStream({
          pull(controller): void {
            sentBytes += chunk.length;
            controller.enqueue(chunk);
          },
          cancel(): void {
            isCancelled = true;
          },
        }),
      ),
    sentBytes: () => sentBytes,
    isCancelled: () => isCancelled,
  };
}

const hello = (): Response => new Response("hello");

Deno.test("a handler gets the client's address, and a body with a length or in chunks", () =>
  withHttpListener(
    {},
    async (request, { host }) => new Response(`${host} ${await new Response(request.body).text()}`),
    async (httpListener) => {
      for (const rest of ["content-length: 2\r\n\r\nab", "transfer-encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n"]) {
        using conn = await connect(httpListener);
        await writeAll(conn, `POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n${rest}`);
        assertMatch(await readAll(conn), new RegExp(`${HOST} ab`));
      }
    },
  ));

Deno.test("HTTP/2 is not served, because its streams would each hold a response", () =>
  withHttpListener({}, hello, async (_listener, url) => {
    using client = Deno.createHttpClient({ http1: false, http2: true });
    await assertRejects(() => receivedText(url, client));
  }));

Deno.test("unauthenticated clients that do not read are evicted, and an authenticated one is not", () => {
  const large = "x".repeat(8 << 20);
  return withHttpListener({}, ({ url }, { trust }) => {
    if (url.endsWith("/token")) trust("token a");
    return new Response(large, { headers: { "content-length": `${large.length}` } });
  }, async (httpListener) => {
    using stack = new DisposableStack();
    const request = async (path: string): Promise<Deno.Conn> => {
      const conn = stack.use(await connect(httpListener));
      await writeAll(conn, `GET ${path} HTTP/1.0\r\n\r\n`);
      return conn;
    };

    const trusted = await request("/token");
    for (let n = 0; n < 6; n++) await request("/");

    await waitFor("unauthenticated clients are displaced", () => httpListener.stats().disconnects.displaced >= 5);
    assert((await readAll(trusted)).endsWith(large));
  });
});

Deno.test("a client that pipelines without reading is disconnected", () =>
  withHttpListener({}, () => new Promise(() => {}), async (httpListener) => {
    using conn = await connect(httpListener);
    await writeAll(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(200));

    assertEquals(await readAll(conn), "");
  }));

Deno.test("a client that drips its header is disconnected, while others are served", () => {
  const clock = manualClock();
  return withHttpListener({ firstRequestMs: 150 }, hello, async (httpListener) => {
    using conn = await connect(httpListener);
    await waitFor("the connection is accepted", () => httpListener.stats().connections === 1);
    await writeAll(conn, "GET / HTTP/1.1\r\nx-drip: ");

    for (let step = 0; step < 4; step++) {
      assertEquals(httpListener.stats().disconnects.no_request, 0);
      await writeAll(conn, "a");
      // Not fetch(): its pool may open a spare connection, which would be cut too.
      using other = await connect(httpListener);
      await writeAll(other, "GET / HTTP/1.0\r\n\r\n");
      assertMatch(await readAll(other), /hello/);
      clock.pass(50);
    }

    assertEquals(await readAll(conn), "");
    assertEquals(httpListener.stats().disconnects.no_request, 1);
  }, clock);
});

Deno.test("an idle connection is closed, and one with a response in progress is not", () => {
  const held = Promise.withResolvers<Response>();
  return withHttpListener(
    { idleMs: 100 },
    (request) => request.url.endsWith("/held") ? held.promise : hello(),
    async (httpListener, url, client) => {
      const answer = receivedText(`${url}held`, client);
      using conn = await connect(httpListener);
      await writeAll(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET");
      assertMatch(await readAll(conn), /hello/);
      assertEquals(httpListener.stats().disconnects.idle, 1);

      held.resolve(new Response("late"));
      assertEquals(await answer, "late");
    },
  );
});

Deno.test("a client that never reads is disconnected, and no more is buffered for it than sockets hold", () => {
  const { answer, sentBytes, isCancelled } = createEndlessBody();
  return withHttpListener({ stallMs: 200 }, answer, async (httpListener) => {
    using conn = await connect(httpListener);
    await writeAll(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n");

    await waitFor("the stream is cancelled", isCancelled);
    assertEquals(httpListener.stats().disconnects.stalled, 1);
    assert(sentBytes() < 64 << 20, `${sentBytes()} bytes were taken`);
  });
});

Deno.test("a flood of idle connections does not lock out a new client", () =>
  withHttpListener({ maxConnections: 8 }, hello, async (httpListener, url) => {
    const idleConnections: Deno.Conn[] = [];
    try {
      for (let n = 0; n < 40; n++) idleConnections.push(await connect(httpListener));

      using client = Deno.createHttpClient({});
      assertEquals(await receivedText(url, client), "hello");
      assert(httpListener.stats().connections <= 8);
      assert(httpListener.stats().disconnects.displaced >= 32);
    } finally {
      for (const conn of idleConnections) conn.close();
    }
  }));

Deno.test("the listener opens no port other than its own", () =>
  withHttpListener({}, hello, async ({ address }) => {
    assertEquals(await Array.fromAsync(listeningPorts()), [address.port]);
  }));

/** The ports of loopback at which this very process listens. */
async function* listeningPorts(): AsyncGenerator<number> {
  const ownInodes = new Set<string>();
  for await (const { name } of Deno.readDir("/proc/self/fd")) {
    const target = await Deno.readLink(`/proc/self/fd/${name}`).catch(() => "");
    ownInodes.add(/^socket:\[(\d+)\]$/.exec(target)?.[1] ?? "");
  }
  const table = await Deno.readTextFile("/proc/self/net/tcp");
  // The columns are described in proc_net(5). The port in the local address is hexadecimal.
  for (const line of table.split("\n").slice(1)) {
    const [, local = "", , state, , , , , , inode = ""] = line.trim().split(/\s+/);
    const isListening = state === "0A";
    if (!isListening || !ownInodes.has(inode)) continue;
    yield parseInt(local.split(":")[1] ?? "", 16);
  }
}

Deno.test("shutdown completes the responses in flight, and accepts no new client", () => {
  const large = "x".repeat(4 << 20);
  return withHttpListener({}, () => new Response(large), async (httpListener, url, client) => {
    using conn = await connect(httpListener);
    await writeAll(conn, "GET / HTTP/1.0\r\n\r\n");
    await waitFor("the response is in flight", () => httpListener.stats().connections > 0);
    const first = new Uint8Array(1024);
    const count = await conn.read(first) ?? 0;

    const shuttingDown = httpListener.shutdown();
    const text = await readAll(conn);
    await shuttingDown;

    assert(text.length + count > large.length);
    await assertRejects(() => receivedText(url, client));
  });
});

Deno.test("listenHttp1() names the address if its port is in use", () =>
  withHttpListener({}, hello, async ({ address }) => {
    const { port } = address;
    await assertRejects(
      () =>
        listenHttp1({
          where: { host: HOST, port },
          handler: hello,
          limits: HTTP_LISTENER_LIMITS,
          clock: systemClock(),
        }),
      Error,
      cannotListenMessage(`${HOST}:${port}`),
    );
  }));

Deno.test("a body that is read only in part does not block the next request", () =>
  withHttpListener({}, async ({ body }) => {
    for await (const _chunk of body ?? []) break;
    return hello();
  }, async (httpListener) => {
    using conn = await connect(httpListener);
    const body = "x".repeat(1 << 20);
    await writeAll(
      conn,
      `POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${body.length}\r\n\r\n${body}GET / HTTP/1.0\r\n\r\n`,
    );

    assertEquals((await readAll(conn)).match(/hello/g)?.length, 2);
  }));
