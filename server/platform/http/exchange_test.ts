// Tests single HTTP exchanges over real sockets: streaming, and what happens when either side gives up.
// `withHttpListener()` takes changes to the listener's limits, a handler, and the test.
import { assertEquals, assertMatch } from "@std/assert";
import { writeAll } from "../../../base/mod.ts";
import { waitFor } from "../../../tests/kits/base/wait.ts";
import { connect, readAll, withHttpListener } from "../../../tests/kits/server/http/listener_kit.ts";
import type { Http1Options } from "./http1.ts";

type Handler = Http1Options["handler"];

const DEFAULT_LIMITS = {};
/** With HTTP/1.0, a streamed body arrives as it is, without the framing of chunks. */
const GET = "GET / HTTP/1.0\r\nhost: a\r\n\r\n";

/** A response body that the test writes piece by piece. */
function createBody(): {
  readonly body: ReadableStream<Uint8Array>;
  send(text: string): void;
  end(): void;
  isCancelled(): boolean;
} {
  let sink: ReadableStreamDefaultController<Uint8Array> | null = null;
  let isCancelled = false;
  const body = new ReadableStream<Uint8Array>({
    start(controller): void {
      sink = controller;
    },
    cancel(): void {
      isCancelled = true;
    },
  });
  return {
    body,
    send: (text) => sink?.enqueue(new TextEncoder().encode(text)),
    end: () => sink?.close(),
    isCancelled: () => isCancelled,
  };
}

/** Waits for input, and returns what has arrived. */
async function readSome(conn: Deno.Conn): Promise<string> {
  const buffer = new Uint8Array(4096);
  const count = await conn.read(buffer);
  return new TextDecoder().decode(buffer.subarray(0, count ?? 0));
}

Deno.test("the header of a streamed response arrives before its body exists", () => {
  const { body } = createBody();
  const echoHeader: Handler = ({ headers }) => new Response(body, { headers: { "x-from": `${headers.get("x")}` } });

  return withHttpListener(DEFAULT_LIMITS, echoHeader, async (listener) => {
    using conn = await connect(listener);

    await writeAll(conn, "GET / HTTP/1.0\r\nhost: a\r\nx: y\r\n\r\n");
    const header = await readSome(conn);

    assertMatch(header, /^HTTP\/1\.1 200 /);
    assertMatch(header, /x-from: y\r\n/);
  });
});

Deno.test("a streamed response arrives chunk by chunk", () => {
  const { body, send, end } = createBody();

  return withHttpListener(DEFAULT_LIMITS, () => new Response(body), async (listener) => {
    using conn = await connect(listener);
    await writeAll(conn, GET);
    await readSome(conn); // The header.

    send("one");
    assertEquals(await readSome(conn), "one");
    send("two");
    assertEquals(await readSome(conn), "two");
    end();
    assertEquals(await readAll(conn), "");
  });
});

Deno.test("a streamed response is cancelled when the client disconnects", () => {
  const { body, isCancelled } = createBody();

  return withHttpListener(DEFAULT_LIMITS, () => new Response(body), async (listener) => {
    const conn = await connect(listener);
    await writeAll(conn, GET);
    await readSome(conn); // The header.

    conn.close();

    await waitFor("the body is cancelled", isCancelled);
    await waitFor("the connection is forgotten", () => listener.stats().connections === 0);
  });
});

Deno.test("a client that disconnects is forgotten at once, however much of a request it has sent", () =>
  withHttpListener(DEFAULT_LIMITS, () => new Response(null), async (listener) => {
    const silent = await connect(listener);
    const midRequest = await connect(listener);
    await writeAll(midRequest, "GET /dir");
    const answered = await connect(listener);
    await writeAll(answered, "GET / HTTP/1.1\r\nhost: a\r\n\r\n");
    await readSome(answered);
    await waitFor("all three are connected", () => listener.stats().connections === 3);

    for (const conn of [silent, midRequest, answered]) conn.close();

    await waitFor("all three are forgotten", () => listener.stats().connections === 0);
    assertEquals(listener.stats().disconnects.no_request, 0, "no time limit was needed");
  }));

Deno.test("a request is aborted if its client disconnects before the response", () => {
  const { body, isCancelled } = createBody();
  const handlerCalled = Promise.withResolvers<void>();
  const respondOnAbort: Handler = async ({ signal }) => {
    handlerCalled.resolve();
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    return new Response(body);
  };

  return withHttpListener(DEFAULT_LIMITS, respondOnAbort, async (listener) => {
    const conn = await connect(listener);
    await writeAll(conn, GET);
    await handlerCalled.promise;

    conn.close();

    await waitFor("the late response is cancelled", isCancelled);
  });
});

Deno.test("a connection is closed without a response if its handler throws", () => {
  const fail: Handler = () => {
    throw new Error("It fails");
  };

  return withHttpListener(DEFAULT_LIMITS, fail, async (listener) => {
    using conn = await connect(listener);

    await writeAll(conn, GET);

    assertEquals(await readAll(conn), "");
    await waitFor("the connection is forgotten", () => listener.stats().connections === 0);
  });
});
