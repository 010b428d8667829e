// Tests the HTTP listener over real sockets. `withHttpListener()` takes changes to its limits, a handler, and the
// test. A handler calls `trust()` to mark its connection as authenticated.
import {
  assert,
  assertEquals,
  assertGreater,
  assertGreaterOrEqual,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { systemClock, writeAll } from "../../../base/mod.ts";
import { waitFor } from "../../../tests/kits/base/wait.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { connect, HOST, readAll, withHttpListener } from "../../../tests/kits/server/http/listener_kit.ts";
import { HTTP_LISTENER_LIMITS } from "./connection_table.ts";
import { type Http1Options, listenHttp1 } from "./http1.ts";

type Handler = Http1Options["handler"];

const MIB = 1024 * 1024;
const DEFAULT_LIMITS = {};

async function receivedText(url: string, client: Deno.HttpClient): Promise<string> {
  return await (await fetch(url, { client })).text();
}

const hello = (): Response => new Response("hello");

const BODY_FRAMINGS = {
  "with a length": "content-length: 2\r\n\r\nab",
  "in chunks": "transfer-encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
};

for (const [framing, framedBody] of Object.entries(BODY_FRAMINGS)) {
  Deno.test(`a handler gets a body ${framing}, together with the client's address`, () => {
    const echo: Handler = async ({ body }, { host }) => new Response(`${host} ${await new Response(body).text()}`);

    return withHttpListener(DEFAULT_LIMITS, echo, async (listener) => {
      using conn = await connect(listener);

      await writeAll(conn, `POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n${framedBody}`);

      assertStringIncludes(await readAll(conn), `${HOST} ab`);
    });
  });
}

Deno.test("a body that is read only in part does not block the next request", () => {
  const readFirstChunk: Handler = async ({ body }) => {
    for await (const _chunk of body ?? []) break;
    return hello();
  };

  return withHttpListener(DEFAULT_LIMITS, readFirstChunk, async (listener) => {
    using conn = await connect(listener);
    const largePost = `POST / HTTP/1.1\r\nhost: a\r\ncontent-length: ${MIB}\r\n\r\n${"x".repeat(MIB)}`;

    await writeAll(conn, `${largePost}GET / HTTP/1.0\r\n\r\n`);
    const responses = await readAll(conn);

    assertEquals(responses.match(/hello/g), ["hello", "hello"]);
  });
});

Deno.test("HTTP/2 is not served, because its streams would each hold a response", () =>
  withHttpListener(DEFAULT_LIMITS, hello, async (_listener, url) => {
    using client = Deno.createHttpClient({ http1: false, http2: true });

    await assertRejects(() => receivedText(url, client));
  }));

Deno.test("of the clients that leave a large response unread, only unauthenticated ones are evicted", () => {
  const large = "x".repeat(8 * MIB);
  const respondLarge: Handler = ({ url }, { trust }) => {
    if (url.endsWith("/token")) trust("token a");
    return new Response(large, { headers: { "content-length": `${large.length}` } });
  };

  return withHttpListener(DEFAULT_LIMITS, respondLarge, async (listener) => {
    using connections = new DisposableStack();
    const requestWithoutReading = async (path: string): Promise<Deno.Conn> => {
      const conn = connections.use(await connect(listener));
      await writeAll(conn, `GET ${path} HTTP/1.0\r\n\r\n`);
      return conn;
    };

    const authenticated = await requestWithoutReading("/token");
    for (let n = 0; n < 6; n++) await requestWithoutReading("/");

    await waitFor("at least five of the six are evicted", () => listener.stats().disconnects.displaced >= 5);
    assert((await readAll(authenticated)).endsWith(large));
  });
});

Deno.test("a client that pipelines without reading is disconnected", () => {
  const neverRespond: Handler = () => new Promise(() => {});

  return withHttpListener(DEFAULT_LIMITS, neverRespond, async (listener) => {
    using conn = await connect(listener);

    // A connection may have at most 4 unanswered requests.
    await writeAll(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(200));

    assertEquals(await readAll(conn), "");
  });
});

/** Asserts that a new client is served. It avoids fetch(), whose pool may open a spare connection that times out. */
async function assertServesNewClient(listener: Parameters<typeof connect>[0]): Promise<void> {
  using conn = await connect(listener);
  await writeAll(conn, "GET / HTTP/1.0\r\n\r\n");
  assertMatch(await readAll(conn), /hello/);
}

Deno.test("a client that drips its header is disconnected after firstRequestMs, without holding up others", () => {
  const clock = manualClock();
  const firstRequestMs = 150;
  const dripMs = firstRequestMs / 3;

  return withHttpListener({ firstRequestMs }, hello, async (listener) => {
    using dripping = await connect(listener);
    await waitFor("the connection is accepted", () => listener.stats().connections === 1);
    await writeAll(dripping, "GET / HTTP/1.1\r\nx-drip: ");

    for (let elapsedMs = 0; elapsedMs <= firstRequestMs; elapsedMs += dripMs) {
      assertEquals(listener.stats().disconnects.no_request, 0);
      await writeAll(dripping, "a");
      await assertServesNewClient(listener);
      clock.pass(dripMs);
    }

    assertEquals(await readAll(dripping), "");
    assertEquals(listener.stats().disconnects.no_request, 1);
  }, clock);
});

Deno.test("idleMs closes only a connection that has no response in progress", () => {
  const held = Promise.withResolvers<Response>();
  const holdOne: Handler = ({ url }) => url.endsWith("/held") ? held.promise : hello();

  return withHttpListener({ idleMs: 100 }, holdOne, async (listener, url, client) => {
    const heldText = receivedText(`${url}held`, client);
    using idle = await connect(listener);

    // The mere start of a second request does not count as activity.
    await writeAll(idle, "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET");
    const receivedUntilClosed = await readAll(idle);
    held.resolve(new Response("late"));

    assertMatch(receivedUntilClosed, /hello/);
    assertEquals(listener.stats().disconnects.idle, 1);
    assertEquals(await heldText, "late");
  });
});

Deno.test("a client that never reads is disconnected before more is buffered for it than sockets hold", () => {
  const { answer, sentBytes, isCancelled } = createEndlessBody();
  const maxSocketBufferBytes = 64 * MIB;

  return withHttpListener({ stallMs: 200 }, answer, async (listener) => {
    using conn = await connect(listener);

    await writeAll(conn, "GET / HTTP/1.1\r\nhost: a\r\n\r\n");

    await waitFor("the stream is cancelled", isCancelled);
    assertEquals(listener.stats().disconnects.stalled, 1);
    assert(sentBytes() < maxSocketBufferBytes, `${sentBytes()} bytes were taken`);
  });
});

Deno.test("a flood of idle connections does not lock out a new client", () => {
  const maxConnections = 8;
  const floodSize = 40;

  return withHttpListener({ maxConnections }, hello, async (listener, url, client) => {
    using flood = new DisposableStack();
    for (let n = 0; n < floodSize; n++) flood.use(await connect(listener));

    const text = await receivedText(url, client);

    assertEquals(text, "hello");
    assert(listener.stats().connections <= maxConnections);
    assertGreaterOrEqual(listener.stats().disconnects.displaced, floodSize - maxConnections);
  });
});

Deno.test("the listener opens no port other than its own", () =>
  withHttpListener(DEFAULT_LIMITS, hello, async ({ address }) => {
    assertEquals(await Array.fromAsync(listeningPorts()), [address.port]);
  }));

Deno.test("shutdown() completes a response in flight", () => {
  const large = "x".repeat(4 * MIB);

  return withHttpListener(DEFAULT_LIMITS, () => new Response(large), async (listener) => {
    using conn = await connect(listener);
    await writeAll(conn, "GET / HTTP/1.0\r\n\r\n");
    const bytesBeforeShutdown = await conn.read(new Uint8Array(1024)) ?? 0;

    const shuttingDown = listener.shutdown();
    const rest = await readAll(conn);
    await shuttingDown;

    // The total includes the header.
    assertGreater(bytesBeforeShutdown + rest.length, large.length);
  });
});

Deno.test("no new client is accepted after shutdown()", () =>
  withHttpListener(DEFAULT_LIMITS, hello, async (listener, url, client) => {
    await assertServesNewClient(listener);

    await listener.shutdown();

    await assertRejects(() => receivedText(url, client));
  }));

Deno.test("listenHttp1() names the address if its port is in use", () =>
  withHttpListener(DEFAULT_LIMITS, hello, async ({ address: { port } }) => {
    const options = { where: { host: HOST, port }, handler: hello, limits: HTTP_LISTENER_LIMITS, clock: systemClock() };

    await assertRejects(() => listenHttp1(options), Error, `Could not listen on ${HOST}:${port}`);
  }));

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

/** The IPv4 ports on which this process listens, according to Linux's /proc. */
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
