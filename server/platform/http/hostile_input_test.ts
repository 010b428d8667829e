// Floods the API port and the peer port with input that never becomes a valid request. The server must disconnect the
// client by the amount of input alone. The API speaks HTTP/1, and the peer port, on which nodes call each other,
// HTTP/2. A "sweep" is the listener's check of its time limits, once a second. `openApi()` and `openPeerPort()`, at the
// end of the file, start listeners whose clocks stand still, so that no time limit can close a connection.
import { assertEquals, assertGreater, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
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
import { type Http1Options, listenHttp1 } from "./http1.ts";

/** More than any limit and the kernel's buffers together. A flood that gets this far has not been stopped. */
const FLOOD_BYTES = 48 << 20;
const WRITE_BYTES = 64 << 10;
/** It does not fit into the buffers of a client that reads nothing. */
const LARGE_RESPONSE = "x".repeat(1 << 20);

const get = (headers = ""): string => `GET /large HTTP/1.1\r\nhost: a\r\n${headers}\r\n`;
const post = (path: string, headers: string): string => `POST ${path} HTTP/1.1\r\nhost: a\r\n${headers}\r\n\r\n`;
const CHUNKED = post("/", "transfer-encoding: chunked");
const ENDLESS_LENGTH = "content-length: 9999999999";

/** Encodes an HTTP/2 frame of the connection itself: 3 bytes of length, the type, no flags, and stream 0. */
const frame = (type: number, body: string): string => `\0\0${String.fromCharCode(body.length, type)}\0\0\0\0\0${body}`;
const FRAME_TYPE = { settings: 4, ping: 6, unknown: 0xee };
const HTTP2_PREFACE = `PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n${frame(FRAME_TYPE.settings, "")}`;

const CERTIFICATE: TlsSource = await withCertificates(async (directory) => {
  const files = await (await makeAuthority(directory)).issue("node");
  const material = { cert: await Deno.readTextFile(files.cert), key: await Deno.readTextFile(files.key), ca: null };
  return { current: () => material, onChange: () => () => {}, requiresClientCertificate: false };
});

/** A client that reads nothing. */
class HostileClient implements Disposable {
  readonly tls = new TlsRecords();

  private constructor(readonly conn: Deno.Conn, private readonly hasTls: boolean) {}

  static async connect({ port }: Port, { hasTls }: { hasTls: boolean }): Promise<HostileClient> {
    const attacker = new HostileClient(await Deno.connect({ hostname: HOST, port }), hasTls);
    if (hasTls) await attacker.tls.handshake(attacker.conn);
    return attacker;
  }

  encode(text: string): Uint8Array {
    return this.hasTls ? this.tls.data(text) : Buffer.from(text, "latin1");
  }

  send(text: string): Promise<void> {
    return writeAll(this.conn, this.encode(text));
  }

  /** Asks for responses that back up, which makes `node:http` pause the socket. */
  async leaveResponsesUnread(api: Port): Promise<void> {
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

/** Asserts that the one client was disconnected for its input. */
function assertDroppedForBadInput(port: Port): void {
  assertEquals(port.stats()?.disconnects.bad_input, 1);
  assertEquals(port.stats()?.connections, 0);
}

/** Each flood sends its `start` once, and then repeats its `repeated` without end. */
const FLOODS = [
  { what: "requests with an unknown expectation", open: openApi, repeated: get("expect: a\r\n") },
  { what: "requests that expect 100 Continue", open: openApi, repeated: get("expect: 100-continue\r\n") },
  { what: "requests without a host", open: openApi, repeated: "GET / HTTP/1.1\r\n\r\n" },
  { what: "empty lines", open: openApi, repeated: "\r\n" },
  { what: "an endless header", open: openApi, start: "GET / HTTP/1.1\r\n", repeated: "a: b\r\n" },
  { what: "endless white space in a header", open: openApi, start: "GET / HTTP/1.1\r\na:", repeated: " " },
  { what: "an endless body", open: openApi, start: post("/", ENDLESS_LENGTH), repeated: "a" },
  { what: "tiny chunks", open: openApi, start: CHUNKED, repeated: "1\r\na\r\n" },
  { what: "an endless chunk extension", open: openApi, start: `${CHUNKED}1;`, repeated: "a" },
  {
    what: "HTTP/2 PING frames",
    open: openPeerPort,
    start: HTTP2_PREFACE,
    repeated: frame(FRAME_TYPE.ping, "12345678"),
  },
  {
    what: "HTTP/2 SETTINGS frames",
    open: openPeerPort,
    start: HTTP2_PREFACE,
    repeated: frame(FRAME_TYPE.settings, ""),
  },
  { what: "unknown HTTP/2 frames", open: openPeerPort, start: HTTP2_PREFACE, repeated: frame(FRAME_TYPE.unknown, "a") },
];

for (const { what, open, start = "", repeated } of FLOODS) {
  for (const [transport, hasTls] of Object.entries({ "with TLS": true, "without TLS": false })) {
    Deno.test(`an unauthenticated client that sends ${what} ${transport} is disconnected`, async () => {
      await using port = await open({ hasTls });
      using attacker = await HostileClient.connect(port, { hasTls });

      await attacker.send(start);
      await attacker.assertCutOff(repeated);

      assertDroppedForBadInput(port);
    });
  }
}

for (const [what, repeated] of Object.entries({ garbage: "a", "empty lines": "\r\n", requests: get() })) {
  Deno.test(`an unauthenticated client with unread responses that sends ${what} is disconnected`, async () => {
    await using api = await openApi({ hasTls: true });
    using attacker = await HostileClient.connect(api, { hasTls: true });

    await attacker.leaveResponsesUnread(api);
    await attacker.assertCutOff(repeated);

    assertDroppedForBadInput(api);
  });
}

Deno.test("an unauthenticated client with unread responses cannot keep sending after its close_notify", async () => {
  await using api = await openApi({ hasTls: true });
  using attacker = await HostileClient.connect(api, { hasTls: true });

  await attacker.leaveResponsesUnread(api);
  await writeAll(attacker.conn, attacker.tls.closeNotify());

  await attacker.assertCutOff(() => new Uint8Array(WRITE_BYTES));
});

Deno.test("an unauthenticated client that sends TLS KeyUpdate messages between its data is disconnected", async () => {
  await using port = await openPeerPort({ hasTls: true });
  using attacker = await HostileClient.connect(port, { hasTls: true });
  const headerOfIgnored16KbFrame = "\0\x40\0\xee\0\0\0\0\0";
  // Deno itself refuses more than 32 KeyUpdates in a row, so a byte of the frame comes after every 20.
  const keyUpdatesAndOneByte = (): Uint8Array => Buffer.concat([attacker.tls.keyUpdates(20), attacker.encode("a")]);

  await attacker.send(HTTP2_PREFACE + headerOfIgnored16KbFrame);
  await attacker.assertCutOff(keyUpdatesAndOneByte);

  assertDroppedForBadInput(port);
});

/** The header of a ClientHello of 64 KB, and a record with one more byte of it. */
const ENDLESS_HELLO = { start: "\x16\x03\x01\x00\x04\x01\x00\xff\x00", record: "\x16\x03\x01\x00\x01a" };

for (const [name, open] of [["the API", openApi], ["the peer port", openPeerPort]] as const) {
  Deno.test(`a client that sends ${name} an endless ClientHello is disconnected before a sweep`, async () => {
    await using port = await open({ hasTls: true });
    // The client writes its TLS records by hand.
    using attacker = await HostileClient.connect(port, { hasTls: false });

    // The listener sets a timer when a handshake begins.
    const timers = port.clock.timers();
    await attacker.send(ENDLESS_HELLO.start);
    // If the records came in the same read, Deno would fail the handshake.
    await waitFor("the handshake has begun", () => port.clock.timers() > timers);

    const recordsPerWrite = Math.ceil(WRITE_BYTES / ENDLESS_HELLO.record.length);
    const records = attacker.encode(ENDLESS_HELLO.record.repeat(recordsPerWrite));
    await attacker.assertCutOff(() => {
      // At 1 ms for each write, the 768 writes of a whole flood take less than the second between two sweeps.
      port.clock.pass(1);
      return records;
    });

    await waitFor("the connection is closed", () => port.stats()?.connections === 0);
    assertDroppedForBadInput(port);
  });
}

Deno.test("an unauthenticated client cannot keep sending after its redirect to HTTPS", async () => {
  await using api = await openApi({ hasTls: true });
  using attacker = await HostileClient.connect(api, { hasTls: false });

  // A browser's navigation over plain HTTP is redirected.
  await attacker.send(get("sec-fetch-dest: document\r\n"));
  await attacker.assertCutOff("a");

  assertDroppedForBadInput(api);
});

Deno.test("an authenticated client that keeps sending a body that no handler reads is disconnected", async () => {
  await using api = await openApi({ hasTls: true });
  using client = await HostileClient.connect(api, { hasTls: true });

  await client.send(post("/wait", `authorization: a\r\n${ENDLESS_LENGTH}`));
  await client.assertCutOff("a");

  assertDroppedForBadInput(api);
});

/** Responds with "hello". Any Authorization header authenticates. */
const hello: Http1Options["handler"] = ({ headers }, { trust }) => {
  if (headers.has("authorization")) trust("token a");
  return new Response("hello");
};

const SMALL_INPUT_LIMIT = { unauthenticatedInputBytes: 16 << 10 };

/** Sends enough valid requests to reach `SMALL_INPUT_LIMIT`, and counts the responses that ask to reconnect. */
async function countReconnects(url: string, init: RequestInit & { client: Deno.HttpClient }): Promise<number> {
  let reconnects = 0;
  // Each request counts as 1 KiB besides its bytes, so 40 of them are more than twice the limit.
  for (let n = 0; n < 40; n++) {
    const response = await fetch(url, init);
    assertEquals(await response.text(), "hello");
    if (response.headers.get("connection") === "close") reconnects += 1;
  }
  return reconnects;
}

Deno.test("an honest unauthenticated client is asked to reconnect before it reaches its input limit", () =>
  withHttpListener(SMALL_INPUT_LIMIT, hello, async (listener, url, client) => {
    const reconnects = await countReconnects(url, { client });

    assertGreater(reconnects, 0);
    assertEquals(listener.stats().disconnects.bad_input, 0);
  }));

Deno.test("an authenticated client is never asked to reconnect", () =>
  withHttpListener(SMALL_INPUT_LIMIT, hello, async (listener, url, client) => {
    const reconnects = await countReconnects(url, { client, headers: { authorization: "a" } });

    assertEquals(reconnects, 0);
    assertEquals(listener.stats().disconnects.bad_input, 0);
  }));

const REFUSED_REQUESTS = [
  { flaw: "without a host", request: "GET / HTTP/1.1\r\n\r\n", statusLine: /^HTTP\/1.1 400 / },
  { flaw: "with an unknown expectation", request: get("expect: a\r\n"), statusLine: /^HTTP\/1.1 417 / },
];

for (const { flaw, request, statusLine } of REFUSED_REQUESTS) {
  Deno.test(`a request ${flaw} is refused before the handler`, () =>
    withHttpListener({}, hello, async (listener) => {
      using conn = await connect(listener);

      await writeAll(conn, request);
      const response = await readAll(conn);

      assertMatch(response, statusLine);
      assertNotMatch(response, /hello/);
    }));
}

/** A listener whose clock only the test advances. */
interface Port extends AsyncDisposable {
  readonly port: number;
  readonly clock: ManualClock;
  stats(): HttpListenerStats | null;
  /** How many requests have reached the handler. */
  requests(): number;
}

/** Any Authorization header authenticates. /wait never responds, and /large returns `LARGE_RESPONSE`. */
async function openApi({ hasTls }: { hasTls: boolean }): Promise<Port> {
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

async function openPeerPort({ hasTls }: { hasTls: boolean }): Promise<Port> {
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
