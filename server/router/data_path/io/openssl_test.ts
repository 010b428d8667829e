// Tests the router's OpenSSL binding with real handshakes over loopback sockets. The sockets never block: a handshake
// is a generator, and each `next()` does one step of it. A Poller is one thread's set of sockets, with its TLS
// settings. `handshake()` connects the router's TLS client to its TLS server, each with its own `ssl_groups`.
import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { present, writeAll } from "../../../../base/mod.ts";
import { bytesOfRawText, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { makeAuthority, withCertificates } from "../../../../tests/kits/certificates/mod.ts";
import { TlsRecords } from "../../../../tests/kits/certificates/tls_client.ts";
import { waitFor } from "../../../../tests/kits/base/wait.ts";
import { Libc, WOULD_BLOCK } from "./libc.ts";
import { POLL_EVENT, Poller, type Socket } from "./sockets.ts";

const HOST = "127.0.0.1";
const TIMEOUT_MS = 10_000;

/** OpenSSL is never unloaded, which the resource sanitizer would report. */
function test(name: string, fn: () => Promise<void>): void {
  Deno.test({ name, fn, sanitizeResources: false });
}

test("the router's first key share is prime256v1, which every PostgreSQL accepts by default", async () => {
  const clientHello = await handshake({});

  // Group 23 (0x17) is prime256v1. Its key share is a point of 65 bytes (0x41), uncompressed (0x04).
  assertStringIncludes(clientHello, "\x00\x17\x00\x41\x04");
});

test("the router connects to a server that requires another curve", async () => {
  await handshake({ server: "secp384r1" });
});

test("without ssl_groups the router accepts PostgreSQL's default curves", async () => {
  await handshake({ client: "X25519" });
  await handshake({ client: "prime256v1" });
});

test("without ssl_groups the router rejects another curve", async () => {
  await assertRejects(() => handshake({ client: "secp384r1" }), Error, "TLS error");
});

/** Runs a test with the two ends of a TCP connection. The router's end has certificates, but no TLS yet. */
function withConnection(run: (conn: Deno.Conn, server: Socket) => Promise<void>): Promise<void> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    using stack = new DisposableStack();
    const libc = stack.adopt(new Libc(), (resource) => resource.close());
    const poller = stack.adopt(new Poller(libc), (resource) => resource.close());
    poller.openssl.configure({ ...await authority.issue("router"), ca: authority.ca }, {});
    const watch = (fd: number): Socket =>
      stack.adopt(poller.add(fd, 0, () => {}), (resource) => poller.remove(resource));
    const listener = watch(poller.tcp.listen({ host: HOST, port: 0 }));
    const { port } = present(poller.tcp.localAddress(listener.fd), "its address");
    using conn = await Deno.connect({ hostname: HOST, port });
    conn.setNoDelay(true);
    const accepted = poller.tcp.accept(listener.fd);
    assert(typeof accepted === "object");
    await run(conn, watch(accepted.fd));
  });
}

test("a read returns after each KeyUpdate, so that a stream of them cannot block the thread", () =>
  withConnection(async (conn, server) => {
    using client = new TlsRecords();
    const connecting = client.handshake(conn);
    const accepting = server.acceptTls(new Uint8Array());
    await waitFor("the handshake is complete", () => accepting.next().done === true);
    await connecting;

    const updateCount = 10;
    await writeAll(conn, Uint8Array.of(...client.keyUpdates(updateCount), ...client.data("a")));

    // Although the data has arrived too, each read consumes one KeyUpdate and has nothing to return.
    for (let read = 0; read < updateCount; read++) assertEquals(server.receive(), WOULD_BLOCK);
    await waitFor("the data follows", () => server.receive() === "a".length);
  }));

/** A TLS handshake record that begins a ClientHello, and announces that it has 128 KB. */
const START_OF_HUGE_HELLO = "\x16\x03\x01\x00\x06\x01\x02\x00\x00\x03\x03";
/** A TLS handshake record that carries a single byte. */
const TINY_RECORD = "\x16\x03\x01\x00\x01a";

test("a handshake step returns before it has read a ClientHello that comes in thousands of records", () =>
  withConnection(async (conn, server) => {
    const records = bytesOfRawText(TINY_RECORD.repeat(4000));
    await writeAll(conn, records);
    const accepting = server.acceptTls(bytesOfRawText(START_OF_HUGE_HELLO));

    accepting.next();

    const tls = present(server.tls, "its TLS");
    assert(tls.bytesReceived() < records.length / 10, "the first step reads only a small part");
    await waitFor("later steps read the rest", () => !accepting.next().done && tls.bytesReceived() === records.length);
  }));

/** Waits until one of the poller's sockets has called `onEvent`. */
function createEventWaiter(libc: Libc, poller: Poller): { onEvent(): void; waitForEvent(): void } {
  let hasEvent = false;
  return {
    onEvent: () => {
      hasEvent = true;
    },
    waitForEvent: () => {
      const deadlineMs = libc.nowMs() + TIMEOUT_MS;
      hasEvent = false;
      while (!hasEvent) {
        assert(libc.nowMs() < deadlineMs, "no event");
        poller.wait(TIMEOUT_MS, () => {});
      }
    },
  };
}

/**
 * Connects the router's TLS client to its TLS server, each with its `ssl_groups`. Returns the ClientHello, and rejects
 * if the handshake fails.
 */
function handshake(groups: { client?: string; server?: string }): Promise<RawText> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const files = { ...await authority.issue("router", { names: `IP:${HOST}` }), ca: authority.ca };
    using stack = new DisposableStack();
    const libc = stack.adopt(new Libc(), (resource) => resource.close());
    const openPoller = (list: string | undefined): Poller => {
      const poller = stack.adopt(new Poller(libc), (resource) => resource.close());
      poller.openssl.configure(files, list ? { ssl_groups: list } : {});
      return poller;
    };
    const closeLater = (socket: Socket): Socket => stack.adopt(socket, () => socket.poller.remove(socket));

    // Connect over TCP.
    const poller = openPoller(groups.server);
    const { onEvent, waitForEvent } = createEventWaiter(libc, poller);
    const listener = closeLater(poller.add(poller.tcp.listen({ host: HOST, port: 0 }), POLL_EVENT.readable, onEvent));
    const address = present(poller.tcp.localAddress(listener.fd), "its address");
    const client = closeLater(present(openPoller(groups.client).connect(address, () => {}), "a socket"));
    waitForEvent();
    const accepted = poller.tcp.accept(listener.fd);
    assert(typeof accepted === "object");
    const server = closeLater(poller.add(accepted.fd, POLL_EVENT.readable, onEvent));

    // Capture the ClientHello, and then let both sides take turns.
    const connecting = client.connectTls(HOST);
    connecting.next();
    waitForEvent();
    const clientHello = rawTextOf(poller.buffer, 0, server.receive());
    const accepting = server.acceptTls(bytesOfRawText(clientHello));
    while (!accepting.next().done) connecting.next();
    return clientHello;
  });
}
