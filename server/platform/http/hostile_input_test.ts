import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { writeAll } from "../../../base/mod.ts";
import { waitFor } from "../../../tests/kits/base/wait.ts";
import { makeAuthority, withCertificates } from "../../../tests/kits/certificates/mod.ts";
import { TlsRecords } from "../../../tests/kits/certificates/tls_client.ts";
import { type ManualClock, manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { connect, HOST, readAll, withHttpListener } from "../../../tests/kits/server/http/listener_kit.ts";
import { createPeerDialer } from "../peers/dialer.ts";
import type { TlsSource, TlsStore } from "../tls/store.ts";
import { HTTP_LISTENER_LIMITS, type HttpListenerStats } from "./connection_table.ts";
import { listenHttp1 } from "./http1.ts";

/** More than any limit and the kernel's buffers together. A flood that gets this far has not been stopped. */
const FLOOD_BYTES = 48 << 20;
const WRITE_BYTES = 64 << 10;
/** It does not fit into the buffers of a client that reads nothing. */
const LARGE_RESPONSE = "x".repeat(1 << 20);

const get = (headers = ""): string => `GET /large HTTP/1.1\r\nhost: a\r\n${headers}\r\n`;
const post = (path: string, headers: string): string => `POST ${path} HTTP/1.1\r\nhost: a\r\n${headers}\r\n\r\n`;
const CHUNKED = post("/", "transfer-encoding: chunked");
const ENDLESS_LENGTH = "content-length: 9999999999";

/** Encodes an HTTP/2 frame of the connection itself. */
const frame = (type: number, body: string): string => `\0\0${String.fromCharCode(body.length, type)}\0\0\0\0\0${body}`;
const HTTP2_PREFACE = `PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n${frame(4, "")}`;

const CERTIFICATE: TlsSource = await withCertificates(async (directory) => {
  const files = await (await makeAuthority(directory)).issue("node");
  const material = { cert: await Deno.readTextFile(files.cert), key: await Deno.readTextFile(files.key), ca: null };
  return { current: () => material, onChange: () => () => {}, requiresClientCertificate: false };
});

/** A listener whose clock only the test advances, so that no time limit can close a connection. */
interface Port extends AsyncDisposable {
  readonly port: number;
  readonly clock: ManualClock;
  stats(): HttpListenerStats | null;
  /** How many requests have reached the handler. */
  requests(): number;
}

async function openApi(hasTls: boolean): Promise<Port> {
  let requests = 0;
  const clock = manualClock();
  const listener = await listenHttp1({
    where: { host: HOST, port: 0 },
    limits: HTTP_LISTENER_LIMITS,
    clock,
    tls: hasTls ? { source: CERTIFICATE, redirects: true, onFailure: () => {} } : null,
    handler: ({ url, headers }, { trust }) => {
      requests += 1;
      if (headers.has("authorization")) trust("token a");
      if (url.endsWith("/wait")) return new Promise(() => {});
      const text = url.endsWith("/large") ? LARGE_RESPONSE : "hello";
      return new Response(text, { headers: { "content-length": `${text.length}` } });
    },
  });
  return {
    port: listener.address.port,
    clock,
    stats: () => listener.stats(),
    requests: () => requests,
    [Symbol.asyncDispose]: () => Promise.resolve(listener.close()),
  };
}

async function openPeerPort(hasTls: boolean): Promise<Port> {
  let stats = (): HttpListenerStats | null => null;
  const clock = manualClock();
  const listener = await createPeerDialer({
    clock,
    tls: hasTls ? CERTIFICATE as TlsStore : null,
    onTlsFailure: () => {},
    onListening: (read) => stats = read,
  }).listen({ host: HOST, port: 0 }, () => Promise.resolve(new Response(null, { status: 204 })));
  return {
    port: listener.address.port,
    clock,
    stats: () => stats(),
    requests: () => 0,
    [Symbol.asyncDispose]: () => listener.close(),
  };
}

/** A client that reads nothing. */
class Stranger implements Disposable {
  readonly tls = new TlsRecords();

  private constructor(readonly conn: Deno.Conn, private readonly hasTls: boolean) {}

  static async connect({ port }: Port, hasTls: boolean): Promise<Stranger> {
    const stranger = new Stranger(await Deno.connect({ hostname: HOST, port }), hasTls);
    if (hasTls) await stranger.tls.handshake(stranger.conn);
    return stranger;
  }

  encode(text: string): Uint8Array {
    return this.hasTls ? this.tls.data(text) : Buffer.from(text, "latin1");
  }

  send(text: string): Promise<void> {
    return writeAll(this.conn, this.encode(text));
  }

  /** Asks for responses that back up, which makes `node:http` pause the socket. */
  async clog(api: Port): Promise<void> {
    for (const count of [1, 2]) {
      await this.send(get());
      await waitFor("the request is answered", () => api.requests() === count);
    }
  }

  /** Asserts that the server disconnects this client while it repeats a text, or sends what a function returns. */
  async assertCutOff(input: string | (() => Uint8Array)): Promise<void> {
    const next = typeof input === "string" ? () => this.encode(input.repeat(WRITE_BYTES / input.length)) : input;
    await assertRejects(async () => {
      for (let sent = 0; sent < FLOOD_BYTES;) {
        const bytes = next();
        await writeAll(this.conn, bytes);
        sent += bytes.length;
        // The server runs on this thread too.
        await setImmediate();
      }
    });
  }

  [Symbol.dispose](): void {
    this.conn.close();
    this.tls[Symbol.dispose]();
  }
}

function assertCountedOnce(port: Port): void {
  assertEquals([port.stats()?.disconnects.bad_input, port.stats()?.connections], [1, 0]);
}

const FLOODS = [
  ["requests with an unknown expectation", openApi, "", get("expect: a\r\n")],
  ["requests that expect 100 Continue", openApi, "", get("expect: 100-continue\r\n")],
  ["requests without a host", openApi, "", "GET / HTTP/1.1\r\n\r\n"],
  ["empty lines", openApi, "", "\r\n"],
  ["an endless header", openApi, "GET / HTTP/1.1\r\n", "a: b\r\n"],
  ["endless white space in a header", openApi, "GET / HTTP/1.1\r\na:", " "],
  ["an endless body", openApi, post("/", ENDLESS_LENGTH), "a"],
  ["tiny chunks", openApi, CHUNKED, "1\r\na\r\n"],
  ["an endless chunk extension", openApi, `${CHUNKED}1;`, "a"],
  ["HTTP/2 PING frames", openPeerPort, HTTP2_PREFACE, frame(6, "12345678")],
  ["HTTP/2 SETTINGS frames", openPeerPort, HTTP2_PREFACE, frame(4, "")],
  ["HTTP/2 frames of an unknown type", openPeerPort, HTTP2_PREFACE, frame(0xee, "a")],
] as const;

for (const [what, open, start, repeated] of FLOODS) {
  for (const hasTls of [true, false]) {
    Deno.test(`a stranger that sends ${what} ${hasTls ? "with" : "without"} TLS is disconnected`, async () => {
      await using port = await open(hasTls);
      using stranger = await Stranger.connect(port, hasTls);
      await stranger.send(start);
      await stranger.assertCutOff(repeated);
      assertCountedOnce(port);
    });
  }
}

for (const [what, repeated] of [["garbage", "a"], ["empty lines", "\r\n"], ["requests", get()]] as const) {
  Deno.test(`a stranger that leaves responses unread and then sends ${what} is disconnected`, async () => {
    await using api = await openApi(true);
    using stranger = await Stranger.connect(api, true);
    await stranger.clog(api);
    await stranger.assertCutOff(repeated);
    assertCountedOnce(api);
  });
}

Deno.test("a stranger that leaves responses unread cannot keep sending after its close_notify", async () => {
  await using api = await openApi(true);
  using stranger = await Stranger.connect(api, true);
  await stranger.clog(api);
  await writeAll(stranger.conn, stranger.tls.closeNotify());
  await stranger.assertCutOff(() => new Uint8Array(WRITE_BYTES));
});

Deno.test("a stranger that sends TLS KeyUpdate messages between its data is disconnected", async () => {
  await using port = await openPeerPort(true);
  using stranger = await Stranger.connect(port, true);
  // The start of a frame of 16 KB, which is to be ignored. Deno itself refuses more than 32 KeyUpdates in a row.
  await stranger.send(`${HTTP2_PREFACE}\0\x40\0\xee\0\0\0\0\0`);
  await stranger.assertCutOff(() => Buffer.concat([stranger.tls.keyUpdates(20), stranger.encode("a")]));
  assertCountedOnce(port);
});

/** The header of a ClientHello of 64 KB, and a record with one more byte of it. */
const ENDLESS_HELLO = { start: "\x16\x03\x01\x00\x04\x01\x00\xff\x00", record: "\x16\x03\x01\x00\x01a" };

for (const [name, open] of [["the API", openApi], ["the peer port", openPeerPort]] as const) {
  Deno.test(`a stranger whose TLS handshake with ${name} causes no event is disconnected before a sweep`, async () => {
    await using port = await open(true);
    using stranger = await Stranger.connect(port, false);
    const timers = port.clock.timers();
    await stranger.send(ENDLESS_HELLO.start);
    // If the records came in the same read, Deno would fail the handshake.
    await waitFor("the handshake has begun", () => port.clock.timers() > timers);
    const records = stranger.encode(ENDLESS_HELLO.record.repeat(WRITE_BYTES / ENDLESS_HELLO.record.length + 1));
    await stranger.assertCutOff(() => {
      // The whole flood takes less than the second between two sweeps.
      port.clock.pass(1);
      return records;
    });
    await waitFor("the connection is closed", () => port.stats()?.connections === 0);
    assertCountedOnce(port);
  });
}

Deno.test("a stranger cannot keep sending after its redirect to HTTPS", async () => {
  await using api = await openApi(true);
  using stranger = await Stranger.connect(api, false);
  await stranger.send(get("sec-fetch-dest: document\r\n"));
  await stranger.assertCutOff("a");
  assertCountedOnce(api);
});

Deno.test("a client with a token cannot pile up a body that nobody reads", async () => {
  await using api = await openApi(true);
  using client = await Stranger.connect(api, true);
  await client.send(post("/wait", `authorization: a\r\n${ENDLESS_LENGTH}`));
  await client.assertCutOff("a");
  assertCountedOnce(api);
});

Deno.test("a health check is asked to reconnect before it reaches the limit on input, and a token has no limit", () =>
  withHttpListener({ unauthenticatedInputBytes: 16 << 10 }, ({ headers }, { trust }) => {
    if (headers.has("authorization")) trust("token a");
    return new Response("hello");
  }, async (listener, url, client) => {
    for (const headers of [{}, { authorization: "a" }]) {
      let closes = 0;
      for (let count = 0; count < 40; count++) {
        const response = await fetch(url, { client, headers });
        assertEquals(await response.text(), "hello");
        if (response.headers.get("connection") === "close") closes += 1;
      }
      assertEquals(closes > 0, !("authorization" in headers));
    }
    assertEquals(listener.stats().disconnects.bad_input, 0);
  }));

Deno.test("a request without a host or with an unknown expectation is refused before the handler", () =>
  withHttpListener({}, () => new Response("hello"), async (listener) => {
    for (const [request, status] of [["GET / HTTP/1.1\r\n\r\n", 400], [get("expect: a\r\n"), 417]] as const) {
      using conn = await connect(listener);
      await writeAll(conn, request);
      const response = await readAll(conn);
      assertMatch(response, new RegExp(`^HTTP/1.1 ${status} `));
      assert(!response.includes("hello"));
    }
  }));
