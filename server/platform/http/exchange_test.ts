// Tests single HTTP exchanges over real sockets: streaming, and what happens when either side gives up.
import { assertEquals, assertMatch } from "@std/assert";
import { writeAll } from "../../../base/mod.ts";
import { waitFor } from "../../../tests/kits/base/wait.ts";
import { connect, readAll, withHttpListener } from "../../../tests/kits/server/http/listener_kit.ts";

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

async function readSome(conn: Deno.Conn): Promise<string> {
  const buffer = new Uint8Array(4096);
  const count = await conn.read(buffer);
  return new TextDecoder().decode(buffer.subarray(0, count ?? 0));
}

Deno.test("a streamed response arrives chunk by chunk", () => {
  const { body, send, end } = createBody();
  return withHttpListener(
    {},
    (request) => new Response(body, { headers: { "x-from": `${request.headers.get("x")}` } }),
    async (httpListener) => {
      using conn = await connect(httpListener);
      await writeAll(conn, "GET / HTTP/1.0\r\nhost: a\r\nx: y\r\n\r\n");
      const head = await readSome(conn);
      assertMatch(head, /^HTTP\/1\.1 200 /);
      assertMatch(head, /x-from: y\r\n/);

      for (const chunk of ["one", "two"]) {
        send(chunk);
        assertEquals(await readSome(conn), chunk);
      }

      end();
      assertEquals(await readAll(conn), "");
    },
  );
});

Deno.test("a streamed response is cancelled when the client disconnects", () => {
  const { body, isCancelled } = createBody();
  return withHttpListener({}, () => new Response(body), async (httpListener) => {
    const conn = await connect(httpListener);
    await writeAll(conn, GET);
    await readSome(conn);

    conn.close();
    await waitFor("the body is cancelled", isCancelled);
    await waitFor("its slot is free", () => httpListener.stats().connections === 0);
  });
});

Deno.test("a client that disconnects frees its slot at once, however much of a request it has sent", () =>
  withHttpListener({}, () => new Response(null), async (httpListener) => {
    const conns: Deno.Conn[] = [];
    for (const text of ["", "GET /dir", "GET / HTTP/1.1\r\nhost: a\r\n\r\n"]) {
      const conn = await connect(httpListener);
      conns.push(conn);
      await writeAll(conn, text);
      if (text.endsWith("\n")) await readSome(conn);
    }
    await waitFor("all three are connected", () => httpListener.stats().connections === 3);

    for (const conn of conns) conn.close();
    await waitFor("all slots are free", () => httpListener.stats().connections === 0);
    assertEquals(httpListener.stats().disconnects.no_request, 0);
  }));

Deno.test("a request is aborted if its client disconnects before the response", () => {
  const { body, isCancelled } = createBody();
  const handlerCalled = Promise.withResolvers<void>();
  return withHttpListener({}, async (request) => {
    handlerCalled.resolve();
    await new Promise((resolve) => request.signal.addEventListener("abort", resolve));
    return new Response(body);
  }, async (httpListener) => {
    const conn = await connect(httpListener);
    await writeAll(conn, GET);
    await handlerCalled.promise;

    conn.close();
    await waitFor("the body is cancelled", isCancelled);
  });
});

Deno.test("a handler that throws closes the connection, and frees its slot", () =>
  withHttpListener({}, () => {
    throw new Error("It fails");
  }, async (httpListener) => {
    using conn = await connect(httpListener);
    await writeAll(conn, GET);

    assertEquals(await readAll(conn), "");
    await waitFor("its slot is free", () => httpListener.stats().connections === 0);
  }));
