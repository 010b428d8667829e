// Floods the API port and the peer port with input that never becomes a valid request. The server must disconnect the
// client by the amount of input alone.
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
const FRAME_TYPE = { settings: 4, ping: 6, unknown: 0xee };
const HTTP2_PREFACE = `PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n${frame(FRAME_TYPE.settings, "")}`;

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
function assertCountedOnce(port: Port): void {
  assertEquals([port.stats()?.disconnects.bad_input, port.stats()?.connections], [1, 0]);
}

/** Each flood's description, its port, what is sent once, and what is then repeated. */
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
  ["HTTP/2 PING frames", openPeerPort, HTTP2_PREFACE, frame(FRAME_TYPE.ping, "12345678")],
  ["HTTP/2 SETTINGS frames", openPeerPort, HTTP2_PREFACE, frame(FRAME_TYPE.settings, "")],
  ["HTTP/2 frames of an unknown type", openPeerPort, HTTP2_PREFACE, frame(FRAME_TYPE.unknown, "a")],
] as const;

for (const [what, open, start, repeated] of FLOODS) {
  for (const hasTls of [true, false]) {
    Deno.test(`an unauthenticated client that sends ${what} ${hasTls ? "with" : "without"} TLS is disconnected`, async () => {
      await using port = await open({ hasTls });
      using attacker = await HostileClient.connect(port, { hasTls });

      await attacker.send(start);
      await attacker.assertCutOff(repeated);

      assertCountedOnce(port);
    });
  }
}

for (const [what, repeated] of [["garbage", "a"], ["empty lines", "\r\n"], ["requests", get()]] as const) {
  Deno.test(`an unauthenticated client that leaves responses unread and then sends ${what} is disconnected`, async () => {
    await using api = await openApi({ hasTls: true });
    using attacker = await HostileClient.connect(api, { hasTls: true });

    await attacker.leaveResponsesUnread(api);
    await attacker.assertCutOff(repeated);

    assertCountedOnce(api);
  });
}

Deno.test("an unauthenticated client that leaves responses unread cannot keep sending after its close_notify", async () => {
  await using api = await openApi({ hasTls: true });
  using attacker = await HostileClient.connect(api, { hasTls: true });

  await attacker.leaveResponsesUnread(api);
  await writeAll(attacker.conn, attacker.tls.closeNotify());
  await attacker.assertCutOff(() => new Uint8Array(WRITE_BYTES));
});

Deno.test("an unauthenticated client that sends TLS KeyUpdate messages between its data is disconnected", async () => {
  await using port = await openPeerPort({ hasTls: true });
  using attacker = await HostileClient.connect(port, { hasTls: true });

  // The start of a frame of 16 KB, which is to be ignored. Deno itself refuses more than 32 KeyUpdates in a row.
  await attacker.send(`${HTTP2_PREFACE}\0\x40\0\xee\0\0\0\0\0`);
  await attacker.assertCutOff(() => Buffer.concat([attacker.tls.keyUpdates(20), attacker.encode("a")]));

  assertCountedOnce(port);
});

/** The header of a ClientHello of 64 KB, and a record with one more byte of it. */
const ENDLESS_HELLO = { start: "\x16\x03\x01\x00\x04\x01\x00\xff\x00", record: "\x16\x03\x01\x00\x01a" };

for (const [name, open] of [["the API", openApi], ["the peer port", openPeerPort]] as const) {
  Deno.test(`an unauthenticated client whose TLS handshake with ${name} causes no event is disconnected before a sweep`, async () => {
    await using port = await open({ hasTls: true });
    using attacker = await HostileClient.connect(port, { hasTls: false });

    const timers = port.clock.timers();
    await attacker.send(ENDLESS_HELLO.start);
    // If the records came in the same read, Deno would fail the handshake.
    await waitFor("the handshake has begun", () => port.clock.timers() > timers);

    const records = attacker.encode(ENDLESS_HELLO.record.repeat(WRITE_BYTES / ENDLESS_HELLO.record.length + 1));
    await attacker.assertCutOff(() => {
      // The whole flood takes less than the second between two sweeps.
      port.clock.pass(1);
      return records;
    });

    await waitFor("the connection is closed", () => port.stats()?.connections === 0);
    assertCountedOnce(port);
  });
}

Deno.test("an unauthenticated client cannot keep sending after its redirect to HTTPS", async () => {
  await using api = await openApi({ hasTls: true });
  using attacker = await HostileClient.connect(api, { hasTls: false });

  await attacker.send(get("sec-fetch-dest: document\r\n"));
  await attacker.assertCutOff("a");

  assertCountedOnce(api);
});

Deno.test("an authenticated client that keeps sending a body that no handler reads is disconnected", async () => {
  await using api = await openApi({ hasTls: true });
  using client = await HostileClient.connect(api, { hasTls: true });

  await client.send(post("/wait", `authorization: a\r\n${ENDLESS_LENGTH}`));
  await client.assertCutOff("a");

  assertCountedOnce(api);
});

Deno.test("an unauthenticated client is asked to reconnect before its input limit, and an authenticated one never", () =>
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
