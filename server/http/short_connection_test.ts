import { assertEquals, assertMatch } from "@std/assert";
import {
  connect,
  readAll,
  untilListener,
  withHttpListener,
  writeToListener,
} from "../../tests/kits/server/http/listener_kit.ts";
import type { ShortRoutes } from "./short_connection.ts";

function post(path: string, body: string, more = ""): string {
  const size = new TextEncoder().encode(body).length;
  return `POST ${path} HTTP/1.1\r\nhost: a\r\n${more}content-length: ${size}\r\n\r\n${body}`;
}

const LAST = post("/other", "last", "connection: close\r\n");

async function inner(request: Request): Promise<Response> {
  return new Response(`inner ${await request.text()}`);
}

function routesOf(
  answer: (body: string) => Promise<string> | string = (body) => body,
): ShortRoutes {
  return {
    includes: (target) => target === "/short",
    handle: async (request) =>
      new Response(`short ${await answer(await request.text())}`),
  };
}

/** Routes that answer when the test lets them. */
function heldRoutes(): {
  readonly shortRoutes: ShortRoutes;
  readonly asked: Promise<void>;
  release(): void;
} {
  const asked = Promise.withResolvers<void>();
  const released = Promise.withResolvers<void>();
  const shortRoutes = routesOf(async (body) => {
    asked.resolve();
    await released.promise;
    return body;
  });
  return { shortRoutes, asked: asked.promise, release: released.resolve };
}

function answersIn(text: string): string[] {
  return text.split("HTTP/1.1 ").slice(1).map((one) =>
    one.slice(one.indexOf("\r\n\r\n") + 4)
  );
}

Deno.test("short requests are answered without the inner server, until another one comes", () =>
  withHttpListener({ shortRoutes: routesOf() }, inner, async (listener) => {
    using conn = await connect(listener);
    const buffer = new Uint8Array(4096);
    const ask = async (path: string, body: string): Promise<string> => {
      await writeToListener(conn, post(path, body));
      let text = "";
      while (!text.endsWith(body)) {
        const count = await conn.read(buffer);
        if (count === null) throw new Error(`It ended after ${text}`);
        text += new TextDecoder().decode(buffer.subarray(0, count));
      }
      return text;
    };
    assertMatch(
      await ask("/short", "é"),
      /^HTTP\/1\.1 200 OK\r\n.*content-length: 8\r\n\r\nshort é$/s,
    );
    assertMatch(await ask("/short", "#2"), /short #2$/);
    assertMatch(await ask("/other", "#3"), /inner #3$/);
    assertMatch(await ask("/short", "#4"), /inner #4$/);
  }));

Deno.test("a request that is sent before the last one was answered keeps its turn", () => {
  const { shortRoutes, asked, release } = heldRoutes();
  return withHttpListener({ shortRoutes }, inner, async (listener) => {
    using conn = await connect(listener);
    await writeToListener(conn, post("/short", "first"));
    await asked;
    await writeToListener(conn, LAST);
    // A later request has been answered, so the listener has seen the earlier one.
    using witness = await connect(listener);
    await writeToListener(witness, LAST);
    assertEquals(answersIn(await readAll(witness)), ["inner last"]);
    release();
    assertEquals(answersIn(await readAll(conn)), ["short first", "inner last"]);
  });
});

Deno.test("a shutdown closes idle connections, and answers a short request first", () => {
  const { shortRoutes, asked, release } = heldRoutes();
  return withHttpListener({ shortRoutes }, inner, async (listener) => {
    using idle = await connect(listener);
    using busy = await connect(listener);
    await writeToListener(busy, post("/short", "x"));
    await asked;
    const shut = listener.shutdown();
    assertEquals(await readAll(idle), "");
    release();
    assertEquals(answersIn(await readAll(busy)), ["short x"]);
    await shut;
  });
});

Deno.test("a short request under way keeps its place in a full listener", () => {
  const { shortRoutes, asked, release } = heldRoutes();
  const options = { shortRoutes, maxConnections: 1 };
  return withHttpListener(options, inner, async (listener) => {
    using conn = await connect(listener);
    await writeToListener(conn, post("/short", "x"));
    await asked;
    using late = await connect(listener);
    assertEquals(await readAll(late), "");
    await conn.closeWrite();
    release();
    assertEquals(answersIn(await readAll(conn)), ["short x"]);
    assertEquals(listener.stats().cuts.full, 1);
  });
});

Deno.test("a connection that is idle after a short request is cut", () =>
  withHttpListener(
    { shortRoutes: routesOf(), idleMs: 20 },
    inner,
    async (listener) => {
      using conn = await connect(listener);
      await writeToListener(conn, post("/short", "x"));
      assertEquals(answersIn(await readAll(conn)), ["short x"]);
      assertEquals(listener.stats().cuts.idle, 1);
    },
  ));

Deno.test("who does not read the response to a short request gets no other, and is cut", () => {
  let answered = 0;
  const shortRoutes = routesOf(() => {
    answered += 1;
    return "x".repeat(32 << 20);
  });
  const options = { shortRoutes, stallMs: 200 };
  return withHttpListener(options, inner, async (listener) => {
    using conn = await connect(listener);
    await writeToListener(conn, post("/short", "x"));
    await untilListener("it is answered", () => answered === 1);
    // The cut may come first.
    await writeToListener(conn, post("/short", "x")).catch(() => {});
    await untilListener("it is cut", () => listener.stats().cuts.stalled === 1);
    assertEquals(answered, 1);
  });
});
